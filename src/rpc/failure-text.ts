/** Shortens the connection errors of grpc-js to the part that is useful to an operator. */

const MAX_CHARS = 120;

/**
 * `14 UNAVAILABLE: No connection established. Last error: Error: connect ECONNREFUSED 10.0.0.2:7443
 * (2026-…)` gives `connect ECONNREFUSED 10.0.0.2:7443`; other texts are only truncated.
 */
export function failureText(details: string): string {
  const last = /Last error: (?:Error: )?(.*)$/s.exec(details)?.[1] ?? details;
  return last
    .replace(/\. Resolution note:\s*$/, '')
    .replace(/ \(\d{4}-\d{2}-\d{2}T[^)]*\)$/, '')
    .trim()
    .slice(0, MAX_CHARS);
}
