/**
 * `node only-port.ts PORT PATH ARGS…` becomes that program, which can then open TCP connections
 * only to PORT. Others fail with EACCES, as under an SELinux policy. landlock(7).
 */
import assert from 'node:assert/strict';
import koffi from 'koffi';

const library = koffi.load(null);
const call = library.func('long syscall(long, uintptr_t, uintptr_t, uintptr_t, uintptr_t)');
const [CREATE_RULESET, ADD_RULE, RESTRICT_SELF] = [444, 445, 446];
const ACCESS_NET_CONNECT_TCP = 2n;
const RULE_NET_PORT = 2;

/** Both of Landlock's structures are two 64-bit numbers. Returns the address of a copy. */
function pair(first: bigint, second: bigint): bigint {
  const memory = koffi.alloc('uint64_t', 2);
  koffi.encode(memory, 'uint64_t', [first, second], 2);
  return koffi.address(memory);
}

const [port = '', program = '', ...args] = process.argv.slice(2);
const ruleset = Number(call(CREATE_RULESET, pair(0n, ACCESS_NET_CONNECT_TCP), 16, 0, 0));
assert.ok(ruleset >= 0, 'this test needs Landlock with network rules, from Linux 6.7');
const rule = pair(ACCESS_NET_CONNECT_TCP, BigInt(port));
assert.equal(Number(call(ADD_RULE, ruleset, RULE_NET_PORT, rule, 0)), 0);
assert.equal(Number(call(RESTRICT_SELF, ruleset, 0, 0, 0)), 0);
process.execve?.(program, [program, ...args], process.env);
