/** Lists a collection in pages that fit in memory, however large its objects are. */
import { type CallOptions, TooLargeError } from './client.ts';

const MAX_PAGE_ITEMS = 100;
const MAX_PAGE_CHARS = 4 * 1024 * 1024;

export interface Page<Item> {
  readonly items?: readonly Item[];
  readonly metadata?: { readonly resourceVersion?: string; readonly continue?: string };
}

/**
 * Yields the pages of a list. Kubernetes can limit a page only by its number of objects, and not by
 * its size. So if a page has too many bytes, it is requested again with fewer objects.
 */
export async function* pages<Item>(
  get: (search: URLSearchParams, options: CallOptions) => Promise<Page<Item>>,
  query: Readonly<Record<string, string>> = {},
): AsyncGenerator<Page<Item>> {
  for (let [limit, next] = [MAX_PAGE_ITEMS, '']; ; ) {
    const search = new URLSearchParams({ ...query, limit: `${limit}`, continue: next });
    let page: Page<Item>;
    try {
      page = await get(search, limit > 1 ? { maxChars: MAX_PAGE_CHARS } : {});
    } catch (error) {
      if (!(error instanceof TooLargeError) || limit === 1) throw error;
      limit = Math.ceil(limit / 8);
      continue;
    }
    yield page;
    next = page.metadata?.continue ?? '';
    if (next === '') return;
    limit = Math.min(2 * limit, MAX_PAGE_ITEMS);
  }
}
