/** Loads the status page's stylesheet and script. */
import { readFileSync } from 'node:fs';
import { stripTypeScriptTypes } from 'node:module';
import { fileURLToPath } from 'node:url';

/**
 * In a build, the stylesheet and the script are next to this program. In the source tree, the
 * script is TypeScript, whose types must be stripped for the browser.
 */
const isBuilt = !import.meta.url.endsWith('.ts');

export const style = read('./page.css');
export const script = isBuilt
  ? read('./page.js')
  : stripTypeScriptTypes(read('./browser/follow.ts'));

function read(path: string): string {
  return readFileSync(fileURLToPath(new URL(path, import.meta.url)), 'utf8');
}
