/** A responder in memory, for unit tests and the simulator. */
import assert from 'node:assert/strict';
import type { Millis } from '../../src/base/clock.ts';
import type { Claim, VipPlacement } from '../../src/vip/ports.ts';
import type { OpenPort, Responder } from '../../src/vip/responder.ts';

export class FakeResponder implements Responder {
  readonly kind = 'fake';
  /** The reply for each VIP that it answers for while the deadline lasts. */
  readonly replies = new Map<string, Uint8Array>();
  readonly ports = new Map<string, readonly OpenPort[]>();
  readonly heard: Claim[] = [];
  armed: ReadonlySet<string> = new Set();
  deadline: Millis = 0;
  onChange: () => void = () => undefined;

  arm(vips: readonly VipPlacement[]): void {
    this.armed = new Set(vips.map(({ address }) => address));
    for (const address of this.replies.keys()) if (!this.armed.has(address)) this.silence(address);
  }

  amend(added: readonly string[], removed: readonly string[]): void {
    this.armed = this.armed.difference(new Set(removed)).union(new Set(added));
    for (const address of removed) this.silence(address);
  }

  answer(address: string, _link: unknown, reply: Uint8Array): void {
    assert.ok(this.armed.has(address));
    this.replies.set(address, reply);
    this.onChange();
  }

  silence(address: string): void {
    if (this.replies.delete(address)) this.onChange();
  }

  allow(address: string, ports: readonly OpenPort[]): void {
    if (ports.length > 0) this.ports.set(address, ports);
    else this.ports.delete(address);
  }

  claims(): readonly Claim[] {
    return this.heard.splice(0);
  }

  open(deadline: Millis): void {
    this.deadline = deadline;
    this.onChange();
  }

  shut(): void {
    this.open(0);
  }

  intact(): boolean {
    return true;
  }

  disarm(): void {
    this.shut();
    this.arm([]);
  }
}
