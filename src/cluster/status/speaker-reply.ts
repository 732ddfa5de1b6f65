/**
 * A member merges parts of a speaker's status into its own. Speakers are trusted less than other
 * members, so this file validates those parts, and drops the rest of the reply.
 */
import * as z from 'zod';
import { printable } from '../../base/words.ts';
import { MAX_ALLOCATIONS } from '../state/services.ts';
import type { StatusDocument } from './document.ts';

const MAX_TEXT_CHARS = 1_024;
const MAX_ITEMS = 256;

function replySchema() {
  const text = z.string().transform((value) => printable(value, MAX_TEXT_CHARS));
  const list = <T extends z.ZodType>(item: T) => z.array(item).max(MAX_ITEMS);
  const session = z.object({
    peer: text,
    state: text,
    reason: text.nullable(),
    detail: text.nullable(),
    families: z.array(z.number()).max(2),
    bfd: text,
    prefixes: z.number(),
    drops: z.number(),
    localAs: z.number(),
    peerAs: z.number(),
    since: text,
  });
  const counts = z.object({ address: text, connections: z.number(), totalConnections: z.number() });
  const spread = z.object({ here: z.array(counts).max(MAX_ALLOCATIONS) });
  return z.object({
    services: z.object({ spread: spread.optional() }).optional(),
    bgp: z.object({ sessions: list(session) }).optional(),
    hooks: z.object({ failures: list(text) }).optional(),
  });
}

let schema: ReturnType<typeof replySchema> | undefined;

/**
 * The validated parts of the reply. An invalid reply gives null, as if the speaker had not replied.
 */
export function boundedReply(member: string, reply: unknown): StatusDocument | null {
  schema ??= replySchema();
  const { data } = schema.safeParse(reply);
  if (data === undefined) return null;
  const sessions = data.bgp?.sessions.map((session) => ({ member, ...session }));
  const used = { self: { name: member }, frontends: [], hooks: data.hooks, bgp: { sessions } };
  const services = data.services?.spread && { services: data.services };
  return { ...used, ...services } as unknown as StatusDocument;
}
