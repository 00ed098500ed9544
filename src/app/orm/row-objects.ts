/** Converts positional rows to objects. As in the ORMs' own drivers, the last of several columns with one name wins. */
export const toObjects = (columns: readonly { readonly name: string }[], rows: readonly (readonly unknown[])[]): object[] =>
  rows.map((row) => Object.fromEntries(columns.map(({ name }, index) => [name, row[index]])))
