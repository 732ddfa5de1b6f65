/**
 * Redacts keys, tokens and passwords by their names and formats, preferring to remove too much.
 * Pure, and linear in the length of the text: every pattern has bounded lookahead and lookbehind.
 */

const GONE = '[removed]';

const names = [
  'passw(?:or)?d',
  'passphrase',
  'secret',
  'token',
  'credential',
  'authorization',
  '(?<![a-z])(?:pass|pwd)(?![a-z])',
].join('|');
/**
 * Matches what may follow a word such as `password` or `token` before its value begins: the `_FILE`
 * of `PASSWORD_FILE`, or the closing quote of `"token"`.
 */
const rest = '[\\w-]{0,40}["\']?';
const pem = '[A-Z ]{0,20}PRIVATE KEY-----';
const quoted = `\\\\{0,4}"[^"\\n]{0,4000}"?|\\\\{0,4}'[^'\\n]{0,4000}'?`;

const rules: readonly (readonly [found: RegExp, instead: string])[] = [
  // A truncated or unterminated key is redacted together with the text after it.
  [new RegExp(`-----BEGIN ${pem}(?:[^]{0,8000}?-----END ${pem}|[^]{0,8000})`, 'g'), GONE],
  // Holdfast and kubeadm join tokens. The first part is a public ID.
  [/\b([a-z0-9]{6})\.[a-z0-9]{16}\b/g, `$1.${GONE}`],
  [/\beyJ[\w-]{8,4000}\.[\w-]{1,4000}\.[\w-]{0,4000}/g, GONE],
  [/(:\/\/[^\s/:@"']{0,200}:)[^\s/@"']{1,200}@/g, `$1${GONE}@`],
  [/\b(bearer|basic) [\w.~+/=-]{8,4000}/gi, `$1 ${GONE}`],
  // `--token VALUE`, and `--certificate-key VALUE` of kubeadm.
  [
    new RegExp(`((?<![\\w-])--?[a-z-]{0,40}(?:${names}|-key)${rest}[= ])(?:${quoted}|\\S+)`, 'gi'),
    `$1${GONE}`,
  ],
  // `password: a b c` is redacted to the end of the line, `password=a` to the end of the word.
  [
    new RegExp(`((?:${names})${rest}[ \\t]{0,4}:[ \\t]{1,4})(?:${quoted}|[^\\n]+)`, 'gi'),
    `$1${GONE}`,
  ],
  [
    new RegExp(`((?:${names})${rest}[ \\t]{0,4}[:=][ \\t]{0,4})(?:${quoted}|[^\\s"',;&]+)`, 'gi'),
    `$1${GONE}`,
  ],
  [/(key["']?[ \t]{0,4}[:=][ \t]{0,4}\\{0,4}["']?)[\w+/=-]{16,4000}/gi, `$1${GONE}`],
];

export function redact(text: string): string {
  return rules.reduce((left, [found, instead]) => left.replaceAll(found, instead), text);
}

/** Strips a unit's comments and environment values, any of which may be secret. */
export function redactUnit(text: string): string {
  return text
    .replaceAll(/\\\n\s*/g, '')
    .split('\n')
    .filter((line) => !/^\s*[#;]/.test(line) || /^# \/\S+$/.test(line))
    .join('\n')
    .replaceAll(/^(\s*(?:Environment|SetCredential(?:Encrypted)?)\s*=).*$/gm, `$1${GONE}`)
    .replaceAll(/\n{3,}/g, '\n\n');
}
