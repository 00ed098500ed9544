/** Header fields, whose names are the same however they are spelt: `fetch` would join two spellings to one value. */
import type { HeaderFields } from './types.ts'

/** The fields but those with these names, which are in lower case. The same object when it has none of them. */
export function without(fields: HeaderFields, names: readonly string[]): HeaderFields {
  for (const name in fields)
    if (names.includes(name.toLowerCase()))
      return Object.fromEntries(Object.entries(fields).filter(([each]) => !names.includes(each.toLowerCase())))
  return fields
}

/** Both, with `own` in the place of fields of the same name. */
export function overridden(fields: HeaderFields, own: HeaderFields): HeaderFields {
  const names = Object.keys(own).map((name) => name.toLowerCase())
  return { ...without(fields, names), ...own }
}
