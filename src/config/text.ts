/** Decodes hand-edited files in the encodings that common editors produce. */

/**
 * Decodes UTF-8, or UTF-16 with a byte order mark, which is what PowerShell writes. Invalid bytes
 * become U+FFFD, and every line ends with a line feed. Files that were joined with `cat` each bring
 * their own mark, so a mark is dropped at the start of any line. No other character is changed.
 */
export function decodeText(bytes: Uint8Array): string {
  const mark = Buffer.from(bytes.subarray(0, 2)).toString('hex');
  const encoding = { fffe: 'utf-16le', feff: 'utf-16be' }[mark] ?? 'utf-8';
  const text = new TextDecoder(encoding).decode(bytes).replace(/\r\n?/g, '\n');
  return text.replaceAll('\n\ufeff', '\n');
}
