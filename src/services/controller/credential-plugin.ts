/**
 * Runs a kubeconfig's credential plugin (`exec`) as kubectl does. A plugin for single sign-on may
 * print a login code and wait, or ask for a password. The client library starts the plugin and
 * keeps its credentials until they expire, but by itself it gives the plugin no terminal, so the
 * command would hang without a word.
 */
import type { RequestOptions } from 'node:https';
import { isAbsolute, resolve } from 'node:path';
import { ExecAuth } from '@kubernetes/client-node/dist/exec_auth.js';
import { describeError, errorCode, OperatingError } from '../../base/errors.ts';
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

interface PluginProcess {
  readonly stderr: NodeJS.ReadableStream;
  readonly exitCode: number | null;
}

/** The private field of `ExecAuth` through which it starts a plugin. */
interface Starter {
  execFn: (command: string, args: unknown, options: object) => PluginProcess;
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
  readonly #library = new ExecAuth();
  readonly #isInteractive: boolean;
  #latest: PluginProcess | null = null;
  /** Shared by all requests that need credentials while the plugin runs. */
  #pending: Promise<RequestOptions> | null = null;

  constructor(settings: PluginSettings, target: Target) {
    this.#settings = settings;
    this.#target = target;
    this.#isInteractive = settings.interactiveMode !== 'Never' && process.stdin.isTTY === true;
    const starter = this.#library as unknown as Starter;
    const start = starter.execFn;
    starter.execFn = (command, args, options) => {
      const stdio = [this.#isInteractive ? 'inherit' : 'ignore', 'pipe', 'pipe'];
      this.#latest = start(command, args, { ...options, stdio });
      this.#latest.stderr.pipe(process.stderr, { end: false });
      return this.#latest;
    };
  }

  isAuthProvider(): boolean {
    return true;
  }

  async applyAuthentication(_user: unknown, options: RequestOptions): Promise<void> {
    this.#pending ??= this.#credentials().finally(() => {
      this.#pending = null;
    });
    const { headers, ...certificate } = await this.#pending;
    Object.assign(options, certificate, { headers: { ...options.headers, ...headers } });
  }

  async #credentials(): Promise<RequestOptions> {
    if (this.#settings.interactiveMode === 'Always' && !this.#isInteractive)
      throw this.#failed('needs a terminal', 'run this command in one');
    const info = { name: 'KUBERNETES_EXEC_INFO', value: JSON.stringify(this.#request()) };
    const exec = { ...this.#settings, env: [...(this.#settings.env ?? []), info] };
    const credentials: RequestOptions = {};
    try {
      await this.#library.applyAuthentication({ name: 'user', exec }, credentials);
    } catch (error) {
      if (errorCode(error) !== undefined)
        throw this.#failed(`cannot start: ${describeError(error)}`, this.#settings.installHint);
      // Other errors of the library quote the plugin's output, which may contain a token.
      const status = this.#latest?.exitCode;
      if (status) throw this.#failed(`exited with status ${status}`);
    }
    if (Object.keys(credentials).length === 0) throw this.#failed('printed no credentials');
    return credentials;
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
