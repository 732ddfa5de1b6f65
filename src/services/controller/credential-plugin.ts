/**
 * Runs a kubeconfig's credential plugin (`exec`) as kubectl does. A plugin for single sign-on may
 * print a login code and wait, or ask for a password. The client library could run the plugin too,
 * but it gives the plugin no terminal, so the command would hang without a word.
 */

import type { RequestOptions } from 'node:https';
import { isAbsolute, resolve } from 'node:path';
import { systemClock } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import { parseJson } from '../../base/json.ts';
import { readAttached } from '../../linux/process/attached-command.ts';
import type { Target } from './client.ts';

/** A user's `exec` in a kubeconfig. */
export interface PluginSettings {
  readonly apiVersion?: string;
  readonly command?: string;
  readonly args?: readonly string[] | null;
  readonly env?: readonly { readonly name: string; readonly value: string }[] | null;
  readonly installHint?: string;
  readonly interactiveMode?: string;
  readonly provideClusterInfo?: boolean;
}

/** The `status` of the ExecCredential that a plugin prints. */
interface Credentials {
  readonly token?: string;
  readonly clientCertificateData?: string;
  readonly clientKeyData?: string;
  readonly expirationTimestamp?: string | null;
}

/** A command loads its kubeconfig several times, and should still ask for only one login. */
const plugins = new Map<string, CredentialPlugin>();

/** @param directory that of the kubeconfig, in which a command such as `./login` is looked for */
export function credentialPlugin(
  settings: PluginSettings,
  directory: string,
  target: Target,
): CredentialPlugin {
  const { command = '' } = settings;
  const isRelative = /[/\\]/.test(command) && !isAbsolute(command);
  const located = { ...settings, command: isRelative ? resolve(directory, command) : command };
  const key = JSON.stringify([located, target]);
  const plugin = plugins.get(key) ?? new CredentialPlugin(located, target);
  plugins.set(key, plugin);
  return plugin;
}

/** An authenticator for the client library. At most one process of the plugin runs at a time. */
class CredentialPlugin {
  readonly #settings: PluginSettings;
  readonly #target: Target;
  readonly #isInteractive: boolean;
  #latest: Credentials | null = null;
  /** Shared by all requests that need credentials while the plugin runs. */
  #pending: Promise<Credentials> | null = null;

  constructor(settings: PluginSettings, target: Target) {
    this.#settings = settings;
    this.#target = target;
    this.#isInteractive = settings.interactiveMode !== 'Never' && process.stdin.isTTY === true;
  }

  isAuthProvider(): boolean {
    return true;
  }

  async applyAuthentication(_user: unknown, options: RequestOptions): Promise<void> {
    if (this.#latest === null || hasExpired(this.#latest)) {
      this.#pending ??= this.#run().finally(() => {
        this.#pending = null;
      });
      this.#latest = await this.#pending;
    }
    const { token, clientCertificateData: cert, clientKeyData: key } = this.#latest;
    if (token) options.headers = { ...options.headers, authorization: `Bearer ${token}` };
    if (cert) Object.assign(options, { cert, key });
  }

  /**
   * kubectl refuses to run a plugin with `interactiveMode: Always` without a terminal. Here the
   * plugin runs anyway, because it may have a cached login, on which a script can rely.
   */
  async #run(): Promise<Credentials> {
    const { command = '', args, env, installHint, interactiveMode } = this.#settings;
    const variables = Object.fromEntries((env ?? []).map(({ name, value }) => [name, value]));
    const { stdout, failure } = await readAttached(command, args ?? [], {
      env: { ...variables, KUBERNETES_EXEC_INFO: JSON.stringify(this.#request()) },
      hasInput: this.#isInteractive,
    }).catch((error: unknown) => {
      throw this.#failed(`cannot start: ${describeError(error)}`, installHint);
    });
    const credentials = failure === null ? credentialsIn(stdout) : null;
    if (credentials !== null) return credentials;
    const lacksTerminal = interactiveMode === 'Always' && !this.#isInteractive;
    const hint = lacksTerminal ? 'it needs a terminal, so run this command in one' : undefined;
    throw this.#failed(failure ?? 'printed no credentials', hint);
  }

  /** The ExecCredential that tells the plugin which API version to answer in. */
  #request(): object {
    const { apiVersion, provideClusterInfo } = this.#settings;
    const { server, serverName, caCertificate } = this.#target;
    const cluster = {
      server,
      'tls-server-name': serverName || undefined,
      'certificate-authority-data': Buffer.from(caCertificate).toString('base64') || undefined,
      config: null,
    };
    const spec = { ...(provideClusterInfo && { cluster }), interactive: this.#isInteractive };
    return { kind: 'ExecCredential', apiVersion, spec };
  }

  #failed(what: string, hint?: string): OperatingError {
    return new OperatingError({
      code: 'kubernetes-failed',
      message: `the kubeconfig's credential plugin ${this.#settings.command} ${what}`,
      hint: hint || 'check that kubectl works with this kubeconfig, or pass another --kubeconfig',
    });
  }
}

/** Hides the error of `JSON.parse`, because that quotes its input, which can contain a token. */
function credentialsIn(output: string): Credentials | null {
  const { status } = (parseJson(output) ?? {}) as { status?: Credentials };
  return status?.token || status?.clientCertificateData ? status : null;
}

/** Credentials without a time of expiry last for the whole command. */
function hasExpired({ expirationTimestamp }: Credentials): boolean {
  return Date.parse(expirationTimestamp ?? '') <= systemClock().wallNow();
}
