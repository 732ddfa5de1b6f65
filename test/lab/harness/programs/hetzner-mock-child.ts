/** A mock of the Floating IP part of the Hetzner Cloud API. Arguments: host, token, addresses. */
import { createServer, type IncomingMessage } from 'node:http';
import { json } from 'node:stream/consumers';

const [host, token, ...addresses] = process.argv.slice(2);
const ips = addresses.map((ip, index) => ({ id: index + 1, ip, server: null as number | null }));
const actions: string[] = [];

type Reply = readonly [status: number, body: object];

function failure(status: number, code: string): Reply {
  return [status, { error: { code, message: 'refused by the mock' } }];
}

async function answer(request: IncomingMessage): Promise<Reply> {
  if (request.headers.authorization !== `Bearer ${token}`) return failure(401, 'unauthorized');
  const { pathname, searchParams } = new URL(request.url ?? '', 'http://mock');
  const route = `${request.method} ${pathname}`;
  const id = Number(pathname.split('/')[3]);
  if (route === 'GET /v1/floating_ips') {
    // One address per page, to exercise pagination.
    const page = Number(searchParams.get('page') ?? 1);
    const pagination = { next_page: page < ips.length ? page + 1 : null };
    return [200, { floating_ips: ips.slice(page - 1, page), meta: { pagination } }];
  }
  if (route === `GET /v1/actions/${id}`) {
    console.log(actions[id - 1]);
    return [200, { action: { id, status: 'success', error: null } }];
  }
  const ip = ips[id - 1];
  if (!ip || route !== `POST /v1/floating_ips/${id}/actions/assign`)
    return failure(404, 'not_found');
  const { server } = (await json(request)) as { readonly server: number };
  if (server === ip.server) return failure(422, 'floating_ip_assigned');
  ip.server = server;
  actions.push(`assigned ${ip.ip} to ${JSON.stringify(server)}`);
  return [201, { action: { id: actions.length, status: 'running', error: null } }];
}

createServer((request, response) => {
  answer(request).then(
    ([status, body]) => response.writeHead(status).end(JSON.stringify(body)),
    () => response.destroy(),
  );
}).listen(8080, host);
