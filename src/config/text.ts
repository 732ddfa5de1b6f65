/** Decodes hand-edited files in the encodings that common editors produce. */

/**
 * Decodes UTF-8 or UTF-16, with or without a BOM. Invalid bytes become U+FFFD. Normalizes line
 * endings, unusual spaces and invisible characters.
 */
export function decodeText(bytes: Uint8Array): string {
  return plainText(new TextDecoder(encodingOf(bytes)).decode(bytes));
}

/** All our inputs start with an ASCII character, so a zero byte reveals UTF-16 and its order. */
function encodingOf([first, second]: Uint8Array): 'utf-8' | 'utf-16le' | 'utf-16be' {
  if ((first === 0xff && second === 0xfe) || (first !== 0 && second === 0)) return 'utf-16le';
  if ((first === 0xfe && second === 0xff) || (first === 0 && second !== 0)) return 'utf-16be';
  return 'utf-8';
}

const invisible = /[\u200b-\u200d\u2060\ufeff]/g;
/** Non-breaking and typographic spaces, from web pages and word processors. */
const oddSpace = '\\u00a0\\u1680\\u2000-\\u200a\\u202f\\u205f\\u3000';
/**
 * Matches those unusual spaces only where they separate words or YAML tokens. A space inside a
 * word, such as a file name, is not matched, and so stays as it is.
 */
const separatingSpaces = new RegExp(
  `(?<=^|[\\s:,{[-])[${oddSpace}]|[${oddSpace}](?=[\\s,}\\]]|$)`,
  'gm',
);

/** Normalizes the line endings and special characters that editors and web pages introduce. */
export function plainText(text: string): string {
  return text
    .replace(/\r\n?|[\u0085\u2028\u2029]/g, '\n')
    .replace(invisible, '')
    .replace(separatingSpaces, ' ');
}
