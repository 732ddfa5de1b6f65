/** The `hooks` section of `agent.yaml`. */
import * as z from 'zod';

function integer(min: number, max: number): z.ZodInt {
  const error = `must be a whole number from ${min} to ${max}`;
  return z.int({ error }).min(min, { error }).max(max, { error });
}

const hookSchema = z.strictObject({
  command: z
    .array(z.string().max(4_096))
    .max(64)
    .refine(([program]) => program?.startsWith('/'), {
      error: 'must be the absolute path of a program, followed by its arguments',
    }),
  timeoutSeconds: integer(1, 600).default(30),
  retries: integer(0, 1_000).optional(),
});

export const hooksSchema = z.strictObject({
  acquire: hookSchema.optional(),
  release: hookSchema.optional(),
});

export type HookConfig = z.output<typeof hookSchema>;
export type HooksConfig = z.output<typeof hooksSchema>;

/**
 * The hooks with their arguments blanked, for support bundles, because an argument may be a
 * credential.
 */
export function withoutArguments(hooks: HooksConfig): HooksConfig {
  const entries = Object.entries(hooks).map(([event, hook]) => {
    const command = hook?.command.map((word, index) => (index === 0 ? word : '[removed]'));
    return [event, hook && { ...hook, command }];
  });
  return Object.fromEntries(entries);
}
