/** `make docs`: regenerates the reference pages and JSON Schemas in docs/reference. */
import { writeFileSync } from 'node:fs';
import { references } from './references.ts';

for (const { path, contents } of await references()) writeFileSync(path, contents);
