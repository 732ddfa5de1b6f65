/** Edits the text of `agent.yaml`, and keeps its other settings and its comments. Pure. */
import { type Document, parseDocument } from 'yaml';
import { OperatingError } from '../../base/errors.ts';
import { type Fields, isRecord } from '../../base/json.ts';
import { sameData } from '../../base/same-data.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { diffValues } from '../../cluster/spec/diff.ts';
import { type AgentConfig, parseAgentConfig } from '../../config/agent-config.ts';
import { settingFields } from '../../prepare/agent-settings.ts';

export interface EditedFile {
  readonly text: string;
  /** One line for each setting that has changed. Another spelling of a value is no change. */
  readonly changes: readonly string[];
  /** Whether the host may then put its VIPs on another interface. */
  readonly movesVips: boolean;
}

/**
 * @param patches each is applied as a JSON merge patch, in which null restores a default
 * @throws OperatingError `config-invalid` if the agent would refuse the result
 */
export function editAgentFile(text: string, path: string, patches: readonly Fields[]): EditedFile {
  const allowed: readonly string[] = settingFields;
  const refused = patches.flatMap(Object.keys).find((key) => !allowed.includes(key));
  if (refused !== undefined)
    throw new UsageError(`agent.${refused} cannot be set, only ${allowed.join(', ')}`);
  const document = parseDocument(text);
  const before = parseAgentConfig(document.toJS(), path);
  for (const patch of patches) applyPatch(document, [], patch);
  const after = parseEdited(document, path);
  const changes = settingFields.flatMap((field) => {
    if (field !== 'hooks') return diffValues(field, before[field], after[field]);
    // A hook's argument may be a credential.
    return sameData(before.hooks ?? {}, after.hooks ?? {}) ? [] : '~ hooks: (not shown)';
  });
  const movesVips =
    before.interface !== after.interface || !sameData(before.interfaces, after.interfaces);
  return { text: document.toString(), changes, movesVips };
}

function applyPatch(document: Document, at: readonly string[], patch: Fields): void {
  for (const [key, value] of Object.entries(patch)) {
    const path = [...at, key];
    if (isRecord(value) && isRecord(valueAt(document, path))) applyPatch(document, path, value);
    else if (value !== null) document.setIn(path, document.createNode(withoutNulls(value)));
    else if (document.hasIn(path)) document.deleteIn(path);
  }
}

function valueAt(document: Document, path: readonly string[]): unknown {
  const step = (value: unknown, key: string): unknown => (isRecord(value) ? value[key] : undefined);
  return path.reduce(step, document.toJS());
}

function withoutNulls(value: unknown): unknown {
  if (!isRecord(value)) return value;
  const fields = Object.entries(value).filter(([, inner]) => inner !== null);
  return Object.fromEntries(fields.map(([key, inner]) => [key, withoutNulls(inner)]));
}

function parseEdited(document: Document, path: string): AgentConfig {
  try {
    return parseAgentConfig(document.toJS(), `with these settings, ${path}`);
  } catch (error) {
    if (!(error instanceof OperatingError)) throw error;
    const { code, message } = error;
    throw new OperatingError({ code, message, hint: 'nothing was changed; correct the settings' });
  }
}
