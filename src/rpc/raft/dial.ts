/**
 * One attempt to open a stream to a peer, on a dedicated connection. The caller handles retries.
 */
import { Client, Metadata } from '@grpc/grpc-js';
import { parseHostPort } from '../address.ts';
import { MAX_MESSAGE_BYTES } from '../limits.ts';
import { TlsChannelCredentials } from '../tls/channel-credentials.ts';
import { judgeMember, PREFLIGHT_TIMEOUT_MS } from '../tls/client.ts';
import type { DialedStream, DialOptions } from './dialed-stream.ts';
import { dialPlain } from './plain-stream.ts';
import { addressKey, raftService, sameBytes } from './service.ts';

/**
 * The options of every gRPC channel. They turn off proxies, retries, extra DNS lookups and the
 * sharing of connections between channels.
 */
export const channelOptions = {
  'grpc.use_local_subchannel_pool': 1,
  'grpc.enable_http_proxy': 0,
  'grpc.enable_retries': 0,
  'grpc.enable_channelz': 0,
  'grpc.service_config_disable_resolution': 1,
  'grpc.initial_reconnect_backoff_ms': 50,
  'grpc.max_reconnect_backoff_ms': 500,
} as const;

const FLOW_CONTROL_WINDOW_BYTES = 1024 * 1024;

/** Starts an attempt. The peer's address must be valid (`parseHostPort`). */
export function dialStream(options: DialOptions): DialedStream {
  const { kind } = options;
  if (kind !== 'control') return dialGrpc({ ...options, kind });
  // Heartbeats account for most of an idle agent's CPU use. So the control stream, which carries
  // them, uses the cheaper protocol of plain-stream.ts.
  return dialPlain({ ...options, onOpen: () => options.onOpen(new Metadata()) });
}

function dialGrpc(options: DialOptions & { readonly kind: 'log' | 'snapshot' }): DialedStream {
  const credentials = peerCredentials(options);
  const client = new Client(`dns:${options.peer.address}`, credentials, {
    ...channelOptions,
    'grpc.max_send_message_length': MAX_MESSAGE_BYTES,
    'grpc-node.flow_control_window': FLOW_CONTROL_WINDOW_BYTES,
  });
  let over = false;
  const end = (error: Error | null): void => {
    if (over) return;
    over = true;
    client.close();
    credentials.abandon();
    options.onEnd(error === null ? null : (credentials.refusal ?? error));
  };
  const metadata = new Metadata();
  metadata.set(addressKey, options.advertise);
  const call = client.makeClientStreamRequest(
    raftService[options.kind].path,
    sameBytes,
    (bytes: Buffer): Uint8Array => bytes,
    metadata,
    (error) => end(error),
  );
  call.on('error', end);
  call.once('metadata', (headers: Metadata) => {
    if (!over) options.onOpen(headers);
  });
  return {
    write: (bytes, onTaken) => void call.write(bytes, onTaken),
    end(onEnded) {
      if (onEnded !== undefined) call.once('status', onEnded);
      call.end();
    },
    abandon() {
      over = true;
      call.cancel();
      client.close();
      credentials.abandon();
    },
  };
}

function peerCredentials(options: DialOptions): TlsChannelCredentials {
  const { tls, clock, peer } = options;
  const at = parseHostPort(peer.address);
  return new TlsChannelCredentials({
    context: () => tls.context,
    tune: tls.tune,
    preflight:
      options.preflight && at !== null ? { at, timeoutMs: PREFLIGHT_TIMEOUT_MS, clock } : null,
    judge: judgeMember(options),
  });
}
