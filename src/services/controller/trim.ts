/**
 * Shortens the fields that the controller keeps and Kubernetes does not bound. A user of any
 * namespace can fill them with a megabyte per object, which would exhaust the controller's heap.
 */
import type { V1EndpointSlice, V1Service } from '@kubernetes/client-node';
import { MAX_PORTS_PER_ADDRESS } from './service.ts';

const MAX_ENTRIES = 256;
const MAX_CHARS = 253;

/** Leaves all ports, so that `summarizeService` can name the excess ones before it drops them. */
export function trimService({ metadata = {}, spec = {}, status }: V1Service): void {
  if (metadata.labels) metadata.labels = firstEntries(metadata.labels);
  if (spec.selector) spec.selector = firstEntries(spec.selector);
  if (spec.loadBalancerIP) spec.loadBalancerIP = firstChars(spec.loadBalancerIP);
  spec.externalIPs?.splice(MAX_ENTRIES);
  status?.loadBalancer?.ingress?.splice(MAX_ENTRIES);
}

/** A copy of the Service with no more ports than an address admits. */
export function withFirstPorts(service: V1Service): V1Service {
  const ports = service.spec?.ports?.slice(0, MAX_PORTS_PER_ADDRESS) ?? [];
  return { ...service, spec: { ...service.spec, ports } };
}

export function trimSlice({ endpoints, ports }: V1EndpointSlice): void {
  ports?.splice(MAX_PORTS_PER_ADDRESS);
  for (const { targetRef } of endpoints ?? []) {
    if (targetRef?.name) targetRef.name = firstChars(targetRef.name);
    if (targetRef?.uid) targetRef.uid = firstChars(targetRef.uid);
  }
}

function firstEntries(labels: Record<string, string>): Record<string, string> {
  const entries = Object.entries(labels);
  return entries.length > MAX_ENTRIES ? Object.fromEntries(entries.slice(0, MAX_ENTRIES)) : labels;
}

/**
 * Returns the start of the text as a copy. A plain slice would not free any memory, because V8
 * keeps the whole original string for it.
 */
function firstChars(text: string): string {
  return text.length > MAX_CHARS ? Buffer.from(text.slice(0, MAX_CHARS)).toString() : text;
}
