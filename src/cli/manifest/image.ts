/** Names that the container image and the manifests share. */
import { version } from '../../config/version.ts';

/** The repository of the published image. `make release` defines this constant in the bundle. */
declare const PUBLISHED_REPOSITORY: string | undefined;

/** Without `localhost/`, a node that lacks the image would pull it from a public registry. */
export const localRepository = 'localhost/holdfast';
export const imageRepository: string =
  typeof PUBLISHED_REPOSITORY === 'string' ? PUBLISHED_REPOSITORY : localRepository;
export const defaultImage: string = `${imageRepository}:${version}`;

/** The script that runs the agent and cleans up after it. */
export const supervisor = 'holdfast-supervise';
