/** Makes text from a DHCP server or a gateway safe for terminals, logs and the replicated state. */
const maxChars = 80;

export function serverText(text: string): string {
  return text
    .slice(0, maxChars)
    .replace(/[^\x20-\x7e]+/g, ' ')
    .trim();
}
