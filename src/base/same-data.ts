/** Deep equality of JSON-like data. */
import { type Fields, isRecord } from './json.ts';

/** Allocates nothing, and skips the parts that both values share. */
export function sameData(left: unknown, right: unknown): boolean {
  if (left === right) return true;
  if (Array.isArray(left)) {
    if (!Array.isArray(right) || left.length !== right.length) return false;
    return left.every((item, index) => sameData(item, right[index]));
  }
  return isRecord(left) && isRecord(right) && sameFields(left, right);
}

function sameFields(left: Fields, right: Fields): boolean {
  for (const key in left) if (!sameData(left[key], right[key])) return false;
  for (const key in right) if (!(key in left)) return false;
  return true;
}
