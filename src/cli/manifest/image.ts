/** Names that the container image and the manifests share. */
import { version } from '../../config/version.ts';

/** The repository of the published image. `make release` defines this constant in the bundle. */
declare const PUBLISHED_REPOSITORY: string | undefined;

/**
 * The repository of an image that was built locally. If the name lacked `localhost/`, a node
 * without the image would pull one of that name from a public registry.
 */
export const localRepository = 'localhost/holdfast';
export const imageRepository: string =
  typeof PUBLISHED_REPOSITORY === 'string' ? PUBLISHED_REPOSITORY : localRepository;
export const defaultImage: string = `${imageRepository}:${version}`;

/** The script that runs the agent and cleans up after it. */
export const supervisor = 'holdfast-supervise';
