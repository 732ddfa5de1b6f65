/** Today's sources under another version number, for tests of what an upgrade does to images. */
import { type Plugin, stop } from 'esbuild';
import about from '../../../package.json' with { type: 'json' };
import { bundle, root } from '../../../packaging/bundle.ts';

export async function bundleAsVersion(dist: string, version: string): Promise<void> {
  const filter = new RegExp(`^${root.replaceAll('.', '\\.')}package\\.json$`);
  let isReplaced = false;
  const plugin: Plugin = {
    name: 'version',
    setup(build) {
      build.onLoad({ filter }, () => {
        isReplaced = true;
        return { contents: JSON.stringify({ ...about, version }), loader: 'json' };
      });
    },
  };
  await bundle(dist, { plugins: [plugin] });
  // Its service would keep a test that has failed from ending.
  await stop();
  if (!isReplaced) throw new Error('the bundle does not take its version from package.json');
}
