/**
 * Reads the environment variables that systemd and the operator set. An empty value counts as
 * unset.
 */

export interface Environment {
  /** A join token for unattended installs, so that it stays out of the process list. */
  readonly token: string | null;
  /** The socket for readiness notifications to systemd (`sd_notify(3)`). */
  readonly notifySocket: string | null;
  /** The systemd watchdog interval; null if the watchdog is disabled for this process. */
  readonly watchdogMs: number | null;
  /** In a pod: the file through which the liveness probe watches the agent. */
  readonly watchdogFile?: string;
  /** In a pod: where the Kubernetes API is. */
  readonly kubernetesService?: { readonly host: string; readonly port: string };
  /** The value of KUBECONFIG: a list of paths. */
  readonly kubeconfig?: string;
}

type Variables = Readonly<Record<string, string | undefined>>;

/** Reads the environment of this process. Tests pass their own variables. */
export function readEnvironment(
  variables: Variables = process.env,
  pid: number = process.pid,
): Environment {
  const watchdogFile = given(variables.HOLDFAST_WATCHDOG_FILE);
  const host = given(variables.KUBERNETES_SERVICE_HOST);
  const port = given(variables.KUBERNETES_SERVICE_PORT) ?? '443';
  const kubeconfig = given(variables.KUBECONFIG);
  return {
    token: given(variables.HOLDFAST_TOKEN),
    notifySocket: given(variables.NOTIFY_SOCKET),
    watchdogMs: watchdog(variables, pid),
    ...(watchdogFile !== null && { watchdogFile }),
    ...(host !== null && { kubernetesService: { host, port } }),
    ...(kubeconfig !== null && { kubeconfig }),
  };
}

/**
 * The watchdog interval in ms. systemd gives it in microseconds, and it applies only to the process
 * that WATCHDOG_PID names, if that is set (`sd_watchdog_enabled(3)`).
 */
function watchdog(variables: Variables, pid: number): number | null {
  const micros = Number(given(variables.WATCHDOG_USEC) ?? Number.NaN);
  const meant = given(variables.WATCHDOG_PID);
  if (!Number.isSafeInteger(micros) || micros <= 0) return null;
  if (meant !== null && Number(meant) !== pid) return null;
  return micros / 1000;
}

function given(value: string | undefined): string | null {
  return value === undefined || value === '' ? null : value;
}
