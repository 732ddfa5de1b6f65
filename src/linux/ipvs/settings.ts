/**
 * The IPVS sysctls that this data path needs. They stay enabled until the host's settings are
 * restored.
 */
import { accessSync, constants, readFileSync } from 'node:fs';
import { describeError, OperatingError } from '../../base/errors.ts';
import { changeSetting, writablePath } from '../host/sysctls.ts';

interface Setting {
  readonly name: string;
  readonly why: string;
}

const settings: readonly Setting[] = [
  { name: 'net.ipv4.vs.conntrack', why: 'backends answer through this host' },
  { name: 'net.ipv4.vs.expire_nodest_conn', why: 'connections to a dead backend end' },
];

const pathOf = ({ name }: Setting): string => writablePath(name.replaceAll('.', '/'));

const isOn = (setting: Setting): boolean => readFileSync(pathOf(setting), 'utf8').trim() !== '0';

/**
 * If a required sysctl is off and this process cannot turn it on, returns the reason. Otherwise
 * returns null.
 */
export function settingMissing(): string | null {
  for (const setting of settings) {
    try {
      if (isOn(setting)) continue;
      accessSync(pathOf(setting), constants.W_OK);
    } catch {
      return `${setting.name} is not 1 (${setting.why}): run sysctl -w ${setting.name}=1`;
    }
  }
  return null;
}

export function turnOnSettings(): void {
  for (const setting of settings) {
    try {
      if (!isOn(setting)) changeSetting(setting.name.replaceAll('.', '/'), '1');
    } catch (error) {
      throw new OperatingError({
        code: 'sysctl-refused',
        message: `${setting.name} could not be set to 1: ${describeError(error)}`,
        hint: `run sysctl -w ${setting.name}=1, and add it to /etc/sysctl.d`,
        cause: error,
      });
    }
  }
}
