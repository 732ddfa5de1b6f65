/** Deep equality of JSON-like data. It allocates nothing, and skips the parts that both share. */
export function sameData(left: unknown, right: unknown): boolean {
  if (left === right) return true;
  if (Array.isArray(left)) {
    if (!Array.isArray(right) || left.length !== right.length) return false;
    return left.every((item, index) => sameData(item, right[index]));
  }
  return isRecord(left) && isRecord(right) && sameFields(left, right);
}

type Fields = Readonly<Record<string, unknown>>;

function isRecord(value: unknown): value is Fields {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

function sameFields(left: Fields, right: Fields): boolean {
  for (const key in left) if (!sameData(left[key], right[key])) return false;
  for (const key in right) if (!(key in left)) return false;
  return true;
}
