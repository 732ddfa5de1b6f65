/** Renewal of the Secret with which the pods of `kubernetes add-speakers` join. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { CreatedToken } from '../../../src/cluster/operations.ts';
import { tokenTtlMs } from '../../../src/cluster/requests.ts';
import { invitationDescription } from '../../../src/cluster/state/invitation.ts';
import { type ClusterState, emptyState, type Member } from '../../../src/cluster/state/state.ts';
import { olderSpeakers } from '../../../src/cluster/status/versions.ts';
import { Invitation } from '../../../src/services/agent/invitation.ts';
import { InvitationKeeper } from '../../../src/services/controller/invitation.ts';
import { ManualClock } from '../lb/manual-clock.ts';

const DAY_MS = 24 * 3_600_000;

function member(name: string, role: 'voter' | 'speaker', version = '0.7.0'): Member {
  return { name, role, joinsAs: role, version, address: `${name}:7443` } as Member;
}

class Fixture {
  readonly clock = new ManualClock();
  state: ClusterState = { ...emptyState, clusterId: 'c1', members: [member('n1', 'voter')] };
  readonly writes: object[] = [];
  isForbidden = false;
  #made = 0;
  readonly #invitation = new Invitation({
    caHash: () => 'sha256:1',
    newSpeakerToken: () => `t${++this.#made}.secret`,
    ownOperations: () => ({
      createToken: async ({ token, description }) => {
        this.addToken(token?.split('.')[0] ?? '', description);
        return {} as CreatedToken;
      },
      revokeToken: async (id) => {
        const tokens = this.state.tokens.map((it) =>
          it.id === id ? { ...it, revoked: true } : it,
        );
        this.state = { ...this.state, tokens };
      },
    }),
  });
  readonly #keeper = new InvitationKeeper({
    clock: this.clock,
    config: () => ({ invitation: this.#invitation.view(this.state) }),
    commit: async (change) => {
      if (change.type === 'speaker-token')
        await this.#invitation.register(this.state, change.token);
    },
  });

  addToken(id: string, description = invitationDescription({ namespace: 'a', name: 'b' })): void {
    const expiresWallMs = this.clock.wallNow() + tokenTtlMs.high;
    const token = {
      id,
      description,
      expiresWallMs,
      secretHash: '',
      usesLeft: null,
      revoked: false,
    };
    this.state = { ...this.state, tokens: [...this.state.tokens, token] };
  }

  /** Checks once an hour. Returns the valid tokens. */
  async run(days: number): Promise<string[]> {
    const call = async <T>(_method: string, path: string, body?: object): Promise<T> => {
      assert.equal(path, '/api/v1/namespaces/a/secrets/b');
      if (this.isForbidden) throw new Error('forbidden');
      this.writes.push(body ?? {});
      return {} as T;
    };
    for (let hour = 0; hour < 24 * days; hour++) {
      await this.#keeper.check({ call });
      await this.clock.advance(DAY_MS / 24);
    }
    return this.state.tokens.flatMap(({ id, revoked }) => (revoked ? [] : id));
  }
}

test('the token is replaced every 15 days, and the Secret follows the voters', async () => {
  const fixture = new Fixture();
  fixture.addToken('first');
  assert.deepEqual(await fixture.run(14), ['first']);
  const facts = { clusterId: 'c1', peers: 'n1:7443', caHash: 'sha256:1' };
  assert.deepEqual(fixture.writes.splice(0), [{ stringData: facts }]);
  assert.deepEqual(await fixture.run(2), ['t1']);
  assert.deepEqual(fixture.writes.splice(0)[0], { stringData: { ...facts, token: 't1.secret' } });

  const members = [member('n2', 'voter'), member('n3', 'speaker')];
  fixture.state = { ...fixture.state, members };
  assert.deepEqual(await fixture.run(1), ['t1']);
  assert.deepEqual(fixture.writes, [{ stringData: { ...facts, peers: 'n2:7443' } }]);
});

test('the token stays valid while the Secret cannot be written', async () => {
  const fixture = new Fixture();
  fixture.addToken('first');
  fixture.isForbidden = true;
  assert.deepEqual(await fixture.run(40), ['first']);
  fixture.isForbidden = false;
  assert.deepEqual(await fixture.run(1), ['t1']);
});

test('a token of an earlier version names no Secret, and is left alone', async () => {
  const fixture = new Fixture();
  fixture.addToken('old', 'made by add-speakers');
  assert.deepEqual([await fixture.run(40), fixture.writes], [['old'], []]);
});

test('speakers count as older only once all voters are newer', () => {
  const fixture = new Fixture();
  fixture.addToken('first');
  const found = (...members: Member[]) => olderSpeakers({ ...fixture.state, members });
  const [old, current] = [member('n1', 'voter', '0.9.0'), member('n2', 'voter', '0.10.0')];
  const speaker = member('n3', 'speaker', '0.9.0');
  assert.deepEqual(found(old, current, speaker), []);
  assert.deepEqual(found(old, member('n3', 'speaker', '0.10.0')), []);
  const [finding] = found(current, speaker);
  assert.match(`${finding?.message}; ${finding?.remedy}`, /on n3 run 0\.9\.0.*add-speakers/);
});
