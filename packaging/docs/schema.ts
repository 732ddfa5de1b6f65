/** Turns a zod schema and its field descriptions into a JSON Schema and reference tables. */
import * as z from 'zod';
import { formatDuration } from '../../src/cluster/spec/duration.ts';
import { anchorOf, code, table } from './markdown.ts';

type JsonSchema = z.core.JSONSchema.JSONSchema;

/** Markdown by field path, such as `spec.vips[].address`. */
export type Descriptions = Readonly<Record<string, string>>;

interface Field {
  readonly name: string;
  readonly path: string;
  readonly schema: JsonSchema;
  readonly isRequired: boolean;
  readonly children: readonly Field[];
}

export interface SchemaReference {
  readonly json: string;
  readonly markdown: string;
}

/** @throws if a field has no description, or a description has no field */
export function schemaReference(source: z.ZodType, descriptions: Descriptions): SchemaReference {
  const schema = toJsonSchema(source);
  const top = fieldsOf(schema, '');
  const fields = flatten(top);
  const paths = fields.map(({ path }) => path);
  const problems = [
    ...paths.filter((path) => !descriptions[path]).map((path) => `${path} has no description`),
    ...Object.keys(descriptions)
      .filter((path) => !paths.includes(path))
      .map((path) => `${path} is not in the schema`),
  ];
  if (problems.length > 0) {
    throw new Error(`update packaging/docs/fields.yaml: ${problems.join('; ')}`);
  }
  for (const field of fields) {
    // Relative links do not work in an editor's tooltip.
    field.schema.description = (descriptions[field.path] ?? '').replace(/\[(.+?)\]\(.+?\)/g, '$1');
  }
  const sections = fields
    .filter(({ children }) => children.length > 0)
    .flatMap(({ path, children }) => [
      `## ${code(path)}`,
      descriptions[path],
      fieldTable(children, descriptions),
    ]);
  return {
    json: `${JSON.stringify(schema, null, 2)}\n`,
    markdown: ['## Top level', fieldTable(top, descriptions), ...sections].join('\n\n'),
  };
}

function toJsonSchema(source: z.ZodType): JsonSchema {
  const schema = z.toJSONSchema(source, {
    io: 'input',
    target: 'draft-7',
    // zod omits the defaults of transformed fields, because they are output values. Durations are
    // the only ones whose input form differs.
    override: ({ zodSchema, jsonSchema }) => {
      if (!(zodSchema instanceof z.ZodDefault)) return;
      const value: unknown = zodSchema.parse(undefined);
      const isDuration = jsonSchema.type === 'string' && typeof value === 'number';
      jsonSchema.default = isDuration ? formatDuration(value) : value;
    },
  });
  // Fields that share a zod schema must not share a description.
  return JSON.parse(JSON.stringify(schema)) as JsonSchema;
}

function fieldsOf(schema: JsonSchema, parent: string): readonly Field[] {
  const variants = schema.anyOf ?? schema.oneOf;
  if (variants !== undefined) return variants.flatMap((variant) => fieldsOf(variant, parent));
  if (schema.type === 'array') return fieldsOf(schema.items as JsonSchema, `${parent}[]`);
  const properties = (schema.properties ?? {}) as Record<string, JsonSchema>;
  return Object.entries(properties).map(([name, property]) => {
    const path = parent === '' ? name : `${parent}.${name}`;
    const isRequired = schema.required?.includes(name) ?? false;
    return { name, path, schema: property, isRequired, children: fieldsOf(property, path) };
  });
}

function flatten(fields: readonly Field[]): readonly Field[] {
  return fields.flatMap((field) => [field, ...flatten(field.children)]);
}

function fieldTable(fields: readonly Field[], descriptions: Descriptions): string {
  const rows = fields.map(({ name, path, schema, isRequired, children }) => [
    children.length === 0 ? code(name) : `[${code(name)}](#${anchorOf(path)})`,
    typeOf(schema),
    isRequired ? 'required' : defaultOf(schema),
    descriptions[path] ?? '',
  ]);
  return table(['Field', 'Type', 'Default', 'Description'], rows);
}

function defaultOf({ default: value }: JsonSchema): string {
  return value === undefined || typeof value === 'object' ? '' : code(value);
}

function typeOf(schema: JsonSchema): string {
  const { type, minimum, maximum, maxItems } = schema;
  const variants = schema.anyOf ?? schema.oneOf;
  if (variants !== undefined) return variants.map(typeOf).join(' or ');
  if (schema.const !== undefined) return code(schema.const);
  if (schema.enum !== undefined) return schema.enum.map(code).join(', ');
  if (type === 'array') return maxItems === undefined ? 'list' : `list of up to ${maxItems}`;
  const isBounded = maximum !== undefined && maximum < Number.MAX_SAFE_INTEGER;
  return isBounded ? `${type}, ${minimum} to ${maximum}` : [type].flat().join(' or ');
}
