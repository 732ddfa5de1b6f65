/** What the controller tells `doctor` about Cilium. */

export interface CiliumReport {
  /** The versions of its running pods, such as `1.19.2`. Empty if their images show none. */
  readonly versions: readonly string[];
  /** Its mode, in words. Empty if its settings cannot be read. */
  readonly mode: readonly string[];
  /** The values of its Helm chart that should change, each as `NAME=VALUE` with the reason. */
  readonly changes: readonly { readonly value: string; readonly why: string }[];
}
