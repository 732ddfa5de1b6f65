/** Where a message sends its reader for a page of the manual. */

/**
 * The path of a page of the manual on this host. The packages, the archive and `make install` put
 * the manual below the program's installation prefix, such as /usr. For any other installation,
 * this returns the page's path in the source tree.
 *
 * @param page such as `recipes/k3s.md`
 */
export function manualPath(page: string, programUrl: string = import.meta.url): string {
  const prefix = /^file:\/\/(.+)\/lib\/holdfast\/(?:package|versions)\//.exec(programUrl)?.[1];
  return prefix === undefined ? `docs/${page}` : `${prefix}/share/doc/holdfast/docs/${page}`;
}
