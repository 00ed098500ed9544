/**
 * The layouts of the diary app. `databases` is the number of PostgreSQL databases, and 0 means SQLite.
 *
 * `crashPoint` is where the release was killed while a follow-up was on its way to another partition. Before the delivery,
 * only the sender has stored the follow-up. After the receipt, both partitions have, and the target must skip the repeat.
 */
export const layouts = {
  file: { databases: 0, partitions: 1, crashPoint: undefined },
  postgres: { databases: 1, partitions: 1, crashPoint: undefined },
  'partition-files': { databases: 0, partitions: 2, crashPoint: 'partition.after-receive' },
  'shared-tables': { databases: 1, partitions: 2, crashPoint: 'partition.before-deliver' },
  shards: { databases: 2, partitions: 2, crashPoint: 'partition.after-receive' },
} as const

export type Layout = keyof typeof layouts

/** Returns the names of the files with the dumps of a layout's databases, in the order of the shards. */
export const dumpsOf = (layout: Layout): string[] =>
  Array.from({ length: layouts[layout].databases }, (_, index) => `postgres-${index}.sql`)

/** Returns the environment variables that diary.ts reads for the given layout. */
export function environmentOf(layout: Layout, dataDir: string, urls: readonly string[]): Record<string, string> {
  const { partitions } = layouts[layout]
  return {
    HEADRACE_DATA_DIR: dataDir,
    ...(urls.length > 0 && { DATABASE_URLS: urls.join(' ') }),
    ...(partitions > 1 && { PARTITIONS: String(partitions) }),
  }
}
