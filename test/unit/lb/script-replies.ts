/** Replies of health endpoints that are scripts, which a strict HTTP parser rejects. */
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { setImmediate as nextTurn } from 'node:timers/promises';

/** HAProxy's health checks read these. `STATUS` stands for the status code. */
export const readableReplies: Readonly<Record<string, string>> = {
  'lines that end in LF': 'HTTP/1.1 STATUS Text\nContent-Length: 3\n\nok\n',
  'mixed line ends': 'HTTP/1.1 STATUS Text\r\nServer: sh\n\r\nok',
  'only a status code': 'HTTP/1.0 STATUS\n\n',
  'an empty first line': '\nHTTP/1.1 STATUS Text\n\n',
  'chunks that end in LF': 'HTTP/1.1 STATUS Text\nTransfer-Encoding: chunked\n\n2\nok\n0\n\n',
  'a folded header': 'HTTP/1.1 STATUS Text\r\nServer: a\r\n script\r\n\r\n',
  'a control character': 'HTTP/1.1 STATUS Text\r\nServer: \x1b[1msh\r\n\r\n',
  'an unknown minor version': 'HTTP/1.2 STATUS Text\r\n\r\n',
  'two spaces in the status line': 'HTTP/1.1  STATUS  Text\r\n\r\n',
  'tabs in the status line': 'HTTP/1.1\tSTATUS\tText\r\n\r\n',
  'a repeated length': 'HTTP/1.1 STATUS Text\nContent-Length: 2\nContent-Length: 2\n\nok',
  'a list of lengths': 'HTTP/1.1 STATUS Text\r\nContent-Length: 2, 2\r\n\r\nok',
  'both a length and chunks':
    'HTTP/1.1 STATUS Text\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n',
};

/** HAProxy's health checks reject these. */
export const unreadableReplies: Readonly<Record<string, string>> = {
  'the option of echo in the output': '-e HTTP/1.1 200 OK\n\n',
  'no end of the headers': 'HTTP/1.1 200 OK\r\n',
  'a body in place of the headers': 'HTTP/1.1 200 OK\r\nhello\r\n\r\n',
  'no space after the status code': 'HTTP/1.1 200OK\n\n',
  'a version without a dot': 'HTTP/2 200 OK\n\n',
};

export interface Script extends Disposable {
  readonly port: number;
}

/** Listens on 127.0.0.1, and writes the reply line by line, as a script does. */
export async function serveScript(reply: string, status = 200): Promise<Script> {
  const lines = reply.replace('STATUS', `${status}`).split(/(?<=\n)/);
  const server = createServer({ noDelay: true }, (socket) => {
    socket.on('error', () => undefined);
    socket.once('data', async () => {
      for (const line of lines) {
        socket.write(line);
        await nextTurn();
      }
      socket.end();
    });
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return { port: (server.address() as AddressInfo).port, [Symbol.dispose]: () => server.close() };
}
