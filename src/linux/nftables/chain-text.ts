/** Writes an nftables chain as text. */

/** Declares a chain with these lines, for use in a table's body. */
export function chain(name: string, lines: readonly string[]): string {
  return `  chain ${name} {\n${lines.map((line) => `    ${line}\n`).join('')}  }\n`;
}
