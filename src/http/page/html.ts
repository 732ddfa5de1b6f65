/**
 * HTML templates that escape every interpolated value. Names, reasons and addresses are untrusted;
 * only the literal parts of a template are markup.
 */

/** Trusted markup, which only a template can create. */
export class Html {
  readonly #markup: string;

  constructor(template: TemplateStringsArray, values: readonly Value[]) {
    const written = template.map((part, at) => {
      // A template's line breaks, and the indentation after them, are removed. So a space that must
      // appear on the page has to be written within a line.
      return part.replace(/\n\s*/g, '') + (at < values.length ? writtenOut(values[at]) : '');
    });
    this.#markup = written.join('');
  }

  toString(): string {
    return this.#markup;
  }
}

/** A value to interpolate. Null and undefined render as nothing. */
export type Value = Html | string | number | null | undefined | readonly Value[];

/**
 * The tag for HTML templates. A value that is interpolated into an attribute must stand between
 * double quotes.
 */
export function html(template: TemplateStringsArray, ...values: readonly Value[]): Html {
  return new Html(template, values);
}

function writtenOut(value: Value): string {
  if (value === null || value === undefined) return '';
  if (value instanceof Html) return value.toString();
  if (typeof value === 'string' || typeof value === 'number') return escaped(String(value));
  return value.map(writtenOut).join('');
}

const entities: Readonly<Record<string, string>> = {
  '&': '&amp;',
  '<': '&lt;',
  '>': '&gt;',
  '"': '&quot;',
  "'": '&#39;',
};

function escaped(text: string): string {
  return text.replace(/[&<>"']/g, (character) => entities[character] ?? '');
}
