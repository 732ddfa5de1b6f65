/** The errors for a data directory that cannot be opened, each with a remedy. */
import { errorCode, OperatingError } from '../base/errors.ts';

/**
 * The error for a corrupt data directory. The node must not run with such data: it may have
 * forgotten votes that it has cast and entries that it has acknowledged, and could then contradict
 * them.
 */
export function dataCorrupt(detail: string, cause?: unknown): OperatingError {
  return new OperatingError({
    code: 'data-corrupt',
    message: `the data directory is damaged: ${detail}`,
    hint:
      'if the other voters have a quorum, run `holdfast reset --yes` here, then `holdfast join … ' +
      '--replace NAME`. Otherwise do not reset, which deletes the CA: stop the agent and run ' +
      '`holdfast snapshot restore FILE`. Without a backup, `holdfast snapshot save FILE` makes ' +
      'one on any other member, even a speaker. Only if there is none, reset and `holdfast init`',
    podHint:
      "empty this pod's data directory on its host, and it joins again. If it was the chart's " +
      'only voter, also delete the ConfigMap holdfast-cluster: the pods then form a new ' +
      'cluster, and Services keep their addresses',
    cause,
  });
}

export function dataNewer(found: number, known: number): OperatingError {
  return new OperatingError({
    code: 'data-newer',
    message: `the data directory has format version ${found}, but this version supports ${known}`,
    hint:
      `install a version of holdfast that supports format ${found}; downgrades are ` +
      'not possible',
  });
}

export function dataMissing(dir: string): OperatingError {
  return new OperatingError({
    code: 'data-missing',
    message: `there is no node in ${dir}`,
    hint: 'run `holdfast init` on the first host, or `holdfast join` on the others',
  });
}

export function dataForeign(dir: string, detail: string): OperatingError {
  return new OperatingError({
    code: 'data-foreign',
    message: `the data in ${dir} is not this node's: ${detail}`,
    hint: 'choose another --data-dir, or empty this one with `holdfast reset`',
  });
}

/** LevelDB's error messages for corrupt or missing files. */
const damage = /corruption|checksum|no such file|does not exist|invalid argument/i;

/** Converts a LevelDB or file system error from opening or writing the directory. */
export function openFailure(dir: string, error: unknown): OperatingError {
  if (error instanceof OperatingError) return error;
  const cause = error instanceof Error ? (error.cause ?? error) : error;
  const code = errorCode(cause);
  const detail = cause instanceof Error ? cause.message : String(cause);
  if (code === 'LEVEL_LOCKED') {
    return new OperatingError({
      code: 'data-locked',
      message: `another process uses ${dir}`,
      hint: 'an agent may be running already: see `systemctl status holdfast`',
      podHint: 'an agent may be running already: see `kubectl logs POD`',
      cause: error,
    });
  }
  if (code?.startsWith('LEVEL_') && damage.test(detail)) return dataCorrupt(detail, error);
  if (code === 'EROFS' || /read-only/i.test(detail)) {
    return new OperatingError({
      code: 'data-not-writable',
      message: `${dir} cannot be written: ${detail}`,
      hint: 'check why its file system is read-only (`dmesg`, `mount`); the disk may be failing',
      cause: error,
    });
  }
  if (code === 'EACCES' || code === 'EPERM' || /permission/i.test(detail)) {
    return new OperatingError({
      code: 'data-not-writable',
      message: `this user may not use ${dir} (${code ?? detail})`,
      hint: 'repeat it as root (`sudo`), or give the directory to the user that runs holdfast',
      cause: error,
    });
  }
  return new OperatingError({
    code: 'data-unusable',
    message: `${dir} cannot be used: ${detail}`,
    hint: 'check the disk: `df`, `dmesg`',
    cause: error,
  });
}
