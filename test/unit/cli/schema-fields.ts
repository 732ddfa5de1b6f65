/** Lists the fields of a document's schema, for tests that must cover them all. */
import * as z from 'zod';

type JsonSchema = z.core.JSONSchema.JSONSchema;

/** The paths of the fields that have no fields of their own, such as `vips[].address`. */
export function leafFields(schema: z.ZodType): string[] {
  return [...new Set(leavesOf(z.toJSONSchema(schema, { io: 'input' }), ''))];
}

function leavesOf(schema: JsonSchema, path: string): string[] {
  if (schema.anyOf !== undefined) return schema.anyOf.flatMap((it) => leavesOf(it, path));
  const items = schema.items as JsonSchema | undefined;
  if (items?.properties !== undefined) return leavesOf(items, `${path}[]`);
  if (schema.properties === undefined) return [path];
  return Object.entries(schema.properties).flatMap(([name, inner]) =>
    leavesOf(inner as JsonSchema, path === '' ? name : `${path}.${name}`),
  );
}
