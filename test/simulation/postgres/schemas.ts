/**
 * Keeps the homes of partitions apart in one simulated database. Each partition has Headrace's tables in a schema of its
 * own. The server stores such a table under a name like `headrace_home@3`, where 3 is the index of the partition.
 */

const schemaPattern = / "headrace_g1_p(\d+)"\.headrace_/g

export const schemaOf = (partition: number): string => `headrace_g1_p${partition}`

/** Returns the partition whose tables a statement uses, and the text that the statement has in an app without partitions. */
export function withoutSchema(text: string): { readonly partition: number | undefined; readonly plainText: string } {
  let partition: number | undefined
  const plainText = text.replace(schemaPattern, (_, index: string) => {
    partition = Number(index)
    return ' headrace.headrace_'
  })
  return { partition, plainText }
}

/** Returns the name under which the server stores a table. All partitions of a database share the tables of the app. */
export const storedName = (table: string, partition: number | undefined): string =>
  partition === undefined || !table.startsWith('headrace_') ? table : `${table}@${partition}`

/** Returns the name of a stored table without its partition. */
export const plainName = (stored: string): string => stored.replace(/@\d+$/, '')

/** Returns the partition whose home has one of these stored tables, or undefined if they belong to no partition. */
export function partitionOfTables(stored: Iterable<string>): number | undefined {
  for (const name of stored) if (name.includes('@')) return Number(name.slice(name.indexOf('@') + 1))
  return undefined
}
