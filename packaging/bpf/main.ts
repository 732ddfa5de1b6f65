/** `npm run bpf`: regenerates the compiled eBPF programs. Needs `packaging/setup.sh bpf`. */
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { compile, generatedPath, listSources } from './compile.ts';

for (const source of listSources()) {
  const target = generatedPath(source);
  mkdirSync(dirname(target), { recursive: true });
  writeFileSync(target, compile(source));
}
