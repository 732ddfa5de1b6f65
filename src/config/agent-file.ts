/** Reads and writes `agent.yaml`. */

import { mkdirSync } from 'node:fs';
import { dirname } from 'node:path';
import { writeAtomicallySync } from '../base/atomic-file.ts';
import { errorCode, notWritable, OperatingError } from '../base/errors.ts';
import { type AgentConfig, agentDocument, parseAgentConfig } from './agent-config.ts';
import { formatYaml, type ParsedYaml, readYamlFile } from './yaml.ts';

const header = `# This node's own configuration; \`holdfast init\` or \`holdfast join\` wrote it.
# What the cluster should do is in the spec: \`holdfast get spec\`.
`;

/**
 * @throws OperatingError `config-missing`, `config-unreadable`, `config-invalid`
 */
export async function readAgentConfig(path: string): Promise<AgentConfig> {
  return agentConfigIn(await readDocument(path), path);
}

/** @throws OperatingError `config-invalid` */
export function agentConfigIn(parsed: ParsedYaml, path: string): AgentConfig {
  if (parsed.ok) return parseAgentConfig(parsed.value, path);
  const [mistake = { line: null, text: 'it is malformed' }] = parsed.mistakes;
  const where = mistake.line === null ? '' : ` at line ${mistake.line}`;
  const verdict = mistake.isLimit ? 'is too large' : 'is not YAML';
  throw new OperatingError({
    code: 'config-invalid',
    message: `${path} ${verdict}: ${mistake.text}${where}`,
    hint: 'correct it and start the agent again',
  });
}

/** The configuration, or null where this node has none yet. */
export async function readAgentConfigIfThere(path: string): Promise<AgentConfig | null> {
  try {
    return await readAgentConfig(path);
  } catch (error) {
    if (errorCode(error) === 'config-missing') return null;
    throw error;
  }
}

/** Writes the file atomically, readable only by root. */
export function writeAgentConfig(path: string, config: AgentConfig): void {
  try {
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    writeAtomicallySync(path, header + formatYaml(agentDocument(config)));
  } catch (error) {
    const hint = 'run as root, and check for free disk space';
    throw notWritable('config-not-writable', path, hint, error);
  }
}

async function readDocument(path: string): Promise<ParsedYaml> {
  try {
    return await readYamlFile(path);
  } catch (error) {
    const code = errorCode(error);
    const missing = code === 'ENOENT' || code === 'ENOTDIR';
    throw new OperatingError({
      code: missing ? 'config-missing' : 'config-unreadable',
      message: missing
        ? `this node is not prepared: ${path} is missing`
        : `${path} cannot be read (${code ?? 'unknown error'})`,
      hint: missing
        ? 'run `holdfast init` on the first host or `holdfast join` on the others'
        : 'run as root',
      cause: error,
    });
  }
}
