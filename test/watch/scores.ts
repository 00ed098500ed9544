/** An app for the tests of live queries. It keeps a score for each name, and lets a test observe and delay its loads. */
import { type AppOptions, accept, command, defineApp, type IdentifyOptions, query, reject, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

export const schema = 'create table if not exists score (name text primary key not null, points integer not null)'

export interface ScoresOptions extends AppOptions {
  /** No URL selects SQLite, and several URLs select shards. */
  readonly urls?: readonly string[]
  readonly partitions?: number
  readonly identify?: IdentifyOptions
  readonly caller?: z.ZodType
  readonly ttlMs?: number
  readonly nameLengthMax?: number
  readonly key?: (name: string) => string
  /** If true, the query is live in place of its key. */
  readonly live?: boolean
  /** The number of characters that are added to each result. */
  readonly padding?: number
  /** Called in each load, after the row has been read. */
  readonly afterRead?: (name: string, points: number) => unknown
}

export function scoresApp({
  urls = [],
  caller,
  nameLengthMax = 100,
  ttlMs = 3_600_000,
  key = (name) => name,
  live = false,
  padding = 0,
  afterRead,
  ...options
}: ScoresOptions) {
  const [url] = urls
  const database = url === undefined ? sqlite('scores', { schema }) : postgres('scores', urls.length === 1 ? { url } : { urls })
  const tables = { scores: table<{ name: string; points: number }>(database, 'score').key('name') }
  const loads: string[] = []
  const add = command('score.add', {
    input: z.object({ name: z.string(), points: z.int().default(1) }),
    key: ({ name }) => name,
    partitionBy: 'name',
    tables,
    timeoutMs: 10_000,
    invalidates: ({ name }) => (live ? [] : [key(name)]),
    async run({ input: { name, points }, tables: { scores } }) {
      scores.upsert({ name, points: ((await scores.get(name))?.points ?? 0) + points })
      return accept()
    },
  })
  const score = query('score.get', {
    input: z.object({ name: z.string().max(nameLengthMax) }),
    live,
    key: live ? undefined : ({ name }) => key(name),
    partitionBy: 'name',
    caller,
    ttlMs,
    tables,
    timeoutMs: 30_000,
    async load({ name }, { scores }) {
      if (name === 'refused') return reject('unlisted')
      loads.push(name)
      const points = (await scores.get(name))?.points ?? 0
      await afterRead?.(name, points)
      return { points, text: `é\n\n${' '.repeat(padding)}` }
    },
  })
  const keyless = query('score.keyless', { input: z.object({ name: z.string() }), partitionBy: 'name', load: () => 0 })
  const app = defineApp({ name: 'scores', commands: [add], queries: [score, keyless], ...options })
  return { app, score, keyless, loads, add: (name: string, points = 1) => app.submit(add, { name, points }) }
}

export type Scores = ReturnType<typeof scoresApp>
