/** Builds the files of a release into one directory. */
import { mkdir, mkdtempDisposable, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import { bundle } from '../bundle.ts';
import { baseLayerPath, buildOciImage, imageFile } from '../image/build.ts';
import { tar } from '../image/oci.ts';
import type { Architecture } from '../modules.ts';
import type { Format } from '../packages/formats.ts';
import { pack } from '../packages/pack.ts';
import { release } from '../release.ts';
import { writeChartArchive } from './chart.ts';
import { checksumFile, type SigningKey, sign, writeChecksums } from './checksums.ts';
import { type PluginFiles, writePlugin } from './plugin.ts';
import { billOfMaterials } from './sbom.ts';

export interface ReleaseOptions {
  /** A new or empty directory. */
  readonly target: string;
  /** The repository of the image, which the chart and the commands name, without a tag. */
  readonly image: string;
  /** Where the release's files will be published, for the krew manifest. */
  readonly downloadUrl?: string;
  readonly architectures: readonly Architecture[];
  readonly formats: readonly Format[];
  /** For tests: little compression, and Debian's packages from an earlier build. */
  readonly quick: boolean;
  readonly key?: SigningKey;
  readonly onProgress?: (step: string) => void;
}

export interface ReleaseFiles extends PluginFiles {
  readonly image: string;
  readonly chart: string;
  readonly sbom: string;
  readonly sourceMaps: string;
}

export function releaseFiles(directory: string): ReleaseFiles {
  return {
    image: join(directory, imageFile),
    chart: join(directory, `holdfast-${release.version}.tgz`),
    plugin: join(directory, `kubectl-holdfast-${release.version}.tar.gz`),
    krewManifest: join(directory, 'holdfast.yaml'),
    sbom: join(directory, `holdfast-${release.version}.cdx.json`),
    sourceMaps: join(directory, `source-maps-${release.version}.tar.gz`),
  };
}

/** Refuses wrong settings before minutes of compression. */
export function checkOptions({ image, downloadUrl, key }: ReleaseOptions): void {
  if (downloadUrl !== undefined && URL.parse(downloadUrl)?.protocol !== 'https:') {
    throw new Error(`DOWNLOAD_URL must be an https URL, not "${downloadUrl}"`);
  }
  if (!/^[a-z\d.-]+(?::\d+)?(?:\/[a-z\d][a-z\d._-]*)+$/.test(image)) {
    throw new Error(`IMAGE must be REGISTRY/NAME in lower case and without a tag, not "${image}"`);
  }
  if (key !== undefined) sign('', key);
}

export async function buildRelease(options: ReleaseOptions): Promise<ReleaseFiles> {
  const { target, image, architectures, formats, quick, key, onProgress } = options;
  const files = releaseFiles(target);
  await mkdir(target, { recursive: true });
  await using scratch = await mkdtempDisposable(join(tmpdir(), 'holdfast-bundle-'));
  const other = { dist: join(scratch.path, 'dist'), version: release.version };
  await bundle(other.dist, { image, sourceMaps: join(scratch.path, 'source-maps') });
  await writeFile(files.sourceMaps, gzipSync(await tar(scratch.path, '-', ['source-maps'])));
  for (const architecture of formats.length > 0 ? architectures : []) {
    onProgress?.(`building the packages for ${architecture}`);
    await pack({ architecture, formats, target, quick, other });
  }
  onProgress?.(`building the image, the chart for ${image}, the kubectl plugin and the SBOM`);
  await buildOciImage({ architectures, target, quick, other });
  await writeChartArchive(files.chart, image);
  await writePlugin(files, options.downloadUrl ?? 'https://holdfast.invalid');
  const bom = billOfMaterials(architectures.map(baseLayerPath));
  await writeFile(files.sbom, `${JSON.stringify(bom, null, 2)}\n`);
  const sums = writeChecksums(target);
  if (key !== undefined) await writeFile(join(target, `${checksumFile}.asc`), sign(sums, key));
  return files;
}
