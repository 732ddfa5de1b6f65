/**
 * `holdfast kubernetes add-speakers`: adds speakers to a cluster whose voters run under systemd.
 * The speakers run in the same pods that the Helm chart would create.
 */

import type { V1DaemonSet, V1Namespace, V1Secret } from '@kubernetes/client-node';
import { OperatingError } from '../../base/errors.ts';
import { abridged, count } from '../../base/words.ts';
import { type Context, type ExitCode, print, withBusyAgent } from '../../cli-common/context.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { durationValue } from '../../cli-common/values.ts';
import type { Operations } from '../../cluster/operations.ts';
import { tokenTtlMs } from '../../cluster/requests.ts';
import { isoTime } from '../../cluster/spec/duration.ts';
import { decodeState } from '../../cluster/state/codec.ts';
import {
  invitationDescription,
  invitationOf,
  isInvitation,
  type SecretName,
} from '../../cluster/state/invitation.ts';
import { generateToken } from '../../cluster/state/tokens.ts';
import { systemCrypto } from '../../pki/crypto.ts';
import { type AccountObject, collectionPath } from '../../services/controller/account.ts';
import { type Api, ApiError } from '../../services/controller/client.ts';
import { withKubeconfig } from '../../services/controller/setup.ts';
import { readValuesFile } from '../manifest/documents.ts';
import { installation } from '../manifest/installation.ts';
import { render } from '../manifest/template.ts';
import type { Values } from '../manifest/values.ts';
import { applyQuery, changesText, objectChanges } from './changes.ts';
import { findKubeconfig } from './kubeconfig.ts';
import {
  find,
  findDaemonSet,
  refusalHint,
  refuseOtherCluster,
  refuseOtherSpeakers,
  renewalGrant,
  type SpeakerPlace,
  speakerName,
  speakerNamespace,
  untilRolledOut,
  waitingReason,
} from './speaker-objects.ts';
import { changedValues, isWiping } from './speaker-values.ts';
import { unlabeledVoterNodes } from './survey.ts';

export interface SpeakerOptions extends SpeakerPlace {
  readonly image?: string;
  readonly values?: string;
  readonly diff?: boolean;
}

const enforceLabel = 'pod-security.kubernetes.io/enforce';
const imagePattern = /^([\w.:/[\]-]{1,400}?)(?::(\w[\w.-]*))?(?:@(sha256:[0-9a-f]{64}))?$/;

/** Without a tag or digest, the image is that of this version. */
export function imageValues(text: string): Pick<Values['image'], 'repository' | 'tag' | 'digest'> {
  const [, repository, tag = '', digest = ''] = imagePattern.exec(text) ?? [];
  if (repository === undefined || repository.startsWith('REGISTRY/'))
    throw new UsageError('--image must be an image name, such as registry.example/holdfast');
  return { repository, tag, digest };
}

/**
 * Chooses the speakers' image. If speakers already run, their image repository is kept, unless
 * `--image` or the values file names another.
 */
export function imageOf(
  image: string | undefined,
  isInFile: boolean,
  running: V1DaemonSet | null,
): object {
  if (image !== undefined) return imageValues(image);
  const current = running?.spec?.template.spec?.containers[0]?.image;
  if (isInFile || current === undefined) return {};
  return { repository: imageValues(current).repository };
}

export async function addSpeakers(context: Context, options: SpeakerOptions): Promise<ExitCode> {
  if (options.image !== undefined) imageValues(options.image);
  const file = await readValuesFile(options.values);
  const timeoutMs = durationValue('--timeout', options.timeout);
  const namespace = await speakerNamespace(context, options);
  const kubeconfig = options.kubeconfig ?? findKubeconfig(context);
  return withKubeconfig(kubeconfig, 'add the speakers', async (api): Promise<ExitCode> => {
    const { changes, tokenExpires } = await withBusyAgent(context, options, async (agent) => {
      if (!(await refuseOtherCluster(agent, kubeconfig))) throw notConnected();
      const running = await findDaemonSet(api, namespace);
      if (running !== null) await refuseOtherSpeakers(agent, api, kubeconfig, running);
      if (isWiping(running)) throw beingRemoved();
      const given = running === null ? file.values : changedValues(running, file.document);
      const values = {
        ...given,
        enabled: true,
        wipe: false,
        image: { ...given.image, ...imageOf(options.image, file.hasRepository, running) },
        voters: { ...given.voters, enabled: false },
        speakers: { ...given.speakers, enabled: true },
      };
      const secret = { namespace, name: given.speakers.joinSecret };
      const first = await namespaceObjects(api, namespace, options.yes === true);
      const before = [...first, ...renewalGrant(secret)];
      const after = render(installation({}).speakers, { namespace, values }) as AccountObject[];
      const { members } = await agent.status({ linearizable: true });
      const packaged = await unlabeledVoterNodes(api, members, values.voters.nodeLabel);
      if (packaged.length > 0) {
        context.terminal.err(`note: no speaker for ${abridged(packaged)}: a member runs there\n`);
        for (const object of after) avoidNodes(object as V1DaemonSet, packaged);
      }
      const invitation = await planInvitation(context, api, agent, secret);
      const changes = await objectChanges(api, 'APPLY', [...before, ...after]);
      if (invitation.validUntil === null) changes.push(`~ Secret ${namespace}/${secret.name}`);
      if (options.diff === true) return { changes, tokenExpires: invitation.validUntil };
      for (const object of before) await apply(api, object);
      const tokenExpires = invitation.validUntil ?? (await invite(api, agent, secret, invitation));
      for (const object of after) await apply(api, object);
      return { changes, tokenExpires };
    });
    const outcome = { namespace, tokenExpires, changed: changes.length > 0, changes };
    if (options.diff === true) {
      print(context, options, outcome, changesText(changes));
      return 0;
    }

    const { ready, desired, isDone, refusal } = await untilRolledOut(
      context,
      api,
      { namespace, timeoutMs },
      (done, all) => `waiting for the speakers: ${done} of ${all} ready`,
    );
    const text =
      `${ready} of ${count(desired, 'speaker')} ready, in the namespace ${namespace}.\n` +
      'New workers get one by themselves. Repeat this command after an upgrade.\n';
    print(context, options, { ...outcome, ready, desired }, text);
    if (isDone) return 0;
    const reason = refusal === null ? await waitingReason(api, namespace) : `; ${refusal}`;
    const logs = `kubectl -n ${namespace} logs daemonset/${speakerName}`;
    throw new OperatingError({
      code: 'not-ready',
      message: `not all speakers are ready and updated yet${reason}`,
      hint:
        refusal === null
          ? `Kubernetes retries; see \`${logs}\``
          : `${refusalHint}; Kubernetes retries with a growing delay`,
    });
  });
}

/** Kubernetes allows only one name in each requirement. Objects without pods stay as they are. */
function avoidNodes({ spec }: V1DaemonSet, names: readonly string[]): void {
  const { nodeAffinity } = spec?.template.spec?.affinity ?? {};
  const required = nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution;
  for (const term of required?.nodeSelectorTerms ?? [])
    term.matchFields = names.map((it) => ({
      key: 'metadata.name',
      operator: 'NotIn',
      values: [it],
    }));
}

function beingRemoved(): OperatingError {
  return new OperatingError({
    code: 'not-ready',
    message: 'the removal of the speakers is unfinished; nothing was changed',
    hint: 'repeat `holdfast kubernetes remove-speakers` first',
  });
}

function notConnected(): OperatingError {
  return new OperatingError({
    code: 'not-connected',
    message: 'speakers need the Service controller; nothing was changed',
    hint: 'run `holdfast kubernetes connect --pool FIRST-LAST` first',
  });
}

/**
 * What to apply so that the namespace exists and admits privileged pods. The speakers need the
 * host's network, host paths and capabilities.
 */
async function namespaceObjects(
  api: Api,
  name: string,
  mayRelax: boolean,
): Promise<AccountObject[]> {
  const existing = await find<V1Namespace>(api, `/api/v1/namespaces/${name}`);
  if (existing !== null && (await admitsHostPods(api, name))) return [];
  if (existing !== null && !mayRelax) {
    throw new OperatingError({
      code: 'needs-confirmation',
      message:
        `the Pod Security level of the namespace ${name} forbids the speakers, and relaxing it ` +
        'would affect all of its pods; nothing was changed',
      hint: 'choose a new --namespace, or repeat it with --yes to make this one privileged',
    });
  }
  const metadata = { name, labels: { [enforceLabel]: 'privileged' } };
  return [{ apiVersion: 'v1', kind: 'Namespace', metadata }];
}

/**
 * Whether Pod Security admits a pod with the host's network in this namespace. The namespace's
 * labels do not tell, because its level may be the cluster's default. So this creates a pod as a
 * dry run.
 */
async function admitsHostPods(api: Api, namespace: string): Promise<boolean> {
  const spec = { hostNetwork: true, containers: [{ name: 'holdfast', image: 'holdfast' }] };
  const pod = { metadata: { generateName: `${speakerName}-` }, spec };
  const path = `/api/v1/namespaces/${namespace}/pods?dryRun=All`;
  const failure = await api.call('POST', path, pod).catch((error: unknown) => error);
  return !(failure instanceof ApiError && failure.message.includes('violates PodSecurity'));
}

async function apply(api: Api, object: AccountObject): Promise<void> {
  const path = `${collectionPath(object)}/${object.metadata.name}`;
  await api.call('APPLY', `${path}?${applyQuery}`, object);
}

interface Invitation {
  /** What the Secret must have besides the token. */
  readonly fields: Readonly<Record<string, string>>;
  /** The expiry of the Secret's token; null if the Secret must be written anew. */
  readonly validUntil: string | null;
}

/** The Secret stays if it names today's voters and CA, and its token is not due for renewal. */
async function planInvitation(
  { clock }: Context,
  api: Api,
  agent: Operations,
  { namespace, name }: SecretName,
): Promise<Invitation> {
  const { cluster, members } = await agent.status({ linearizable: true });
  const voters = members.filter(({ role }) => role === 'voter' || role === 'learner');
  const { caHash } = await agent.caStatus();
  const peers = voters.map(({ address }) => address).join();
  const fields = { clusterId: cluster.id, peers, caHash };
  const path = `/api/v1/namespaces/${namespace}/secrets/${encodeURIComponent(name)}`;
  const { data = {} } = (await find<V1Secret>(api, path).catch(() => null)) ?? {};
  const read = (key: string): string => Buffer.from(data[key] ?? '', 'base64').toString();
  const { tokens } = decodeState((await agent.saveSnapshot()).state);
  const newest = tokens.findLast(isInvitation);
  const isValid =
    newest?.secretHash === systemCrypto().sha256Hex(read('token')) &&
    newest.description === invitationDescription({ namespace, name }) &&
    (invitationOf({ tokens })?.renewAtWallMs ?? 0) > clock.wallNow() &&
    Object.entries(fields).every(([key, value]) => read(key) === value);
  return { fields, validUntil: isValid ? isoTime(newest.expiresWallMs) : null };
}

/** Replaces the token with which the pods join, and returns its expiry. */
async function invite(
  api: Api,
  agent: Operations,
  metadata: SecretName,
  { fields }: Invitation,
): Promise<string> {
  const former = (await agent.listTokens()).filter(isInvitation);
  const token = generateToken(systemCrypto(), 'speaker');
  const data = Object.fromEntries(
    Object.entries({ ...fields, token }).map(([key, value]) => [
      key,
      Buffer.from(value).toString('base64'),
    ]),
  );
  // The token is written to the Secret first, and only then registered with Holdfast. In the other
  // order, each attempt whose write fails would leave an unused token, until the cluster's table of
  // tokens is full.
  await apply(api, { apiVersion: 'v1', kind: 'Secret', metadata, data });
  const description = invitationDescription(metadata);
  const request = { token, ttlMs: tokenTtlMs.high, uses: null, description };
  const { expires } = await agent.createToken(request);
  for (const { id } of former) await agent.revokeToken(id);
  return expires;
}
