/**
 * Starts an example app, either as one node on a SQLite file, or as any number of nodes on one PostgreSQL database.
 * Tests read the rows directly from the database, without going through Headrace.
 */
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, onTestFinished } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { onPostgres } from '../cli/databases.ts'
import { headrace, post, startNode } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { rowsOf, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

export interface Place {
  readonly engine: 'SQLite' | 'PostgreSQL'
  readonly nodes: number
  /** The reason why this setup cannot run on this machine, or an empty string if it can. */
  readonly because: string
}

const missing = serverMissing('postgres')

/** The setups on which an example is tested. */
export const places: readonly Place[] = [
  { engine: 'SQLite', nodes: 1, because: '' },
  { engine: 'PostgreSQL', nodes: 3, because: skipSuffix(missing) },
]

export interface Example {
  /** The location of the app's queues: the URL of the PostgreSQL database, or the folder with the SQLite files. */
  readonly place: string
  /** Sends a command as the given user. Successive calls go to the nodes in round-robin order. */
  send(user: string, command: string, id: string, input: unknown): Promise<Record<string, unknown>>
  /** Runs the query on every node, checks that all results are equal, and returns the result. */
  query(user: string, query: string, parameters?: Readonly<Record<string, string>>): Promise<unknown>
  rows(sql: string): Promise<Record<string, unknown>[]>
}

/** Starts the app in `examples/<name>`, whose database is named `database`. The nodes are stopped when the test finishes. */
export async function startExample(name: string, database: string, { engine, nodes }: Place): Promise<Example> {
  const app = fileURLToPath(new URL(`../../examples/${name}/app.ts`, import.meta.url))
  const folder = temporaryFolder()
  const url = engine === 'SQLite' ? '' : await newDatabase('postgres')
  const environment = { [`${database.toUpperCase()}_URL`]: url }
  if (url !== '') expect(await headrace(['migrate', app], { environment })).toMatchObject({ code: 0 })
  const started = await Promise.all(
    Array.from({ length: nodes }, async (_, n) => {
      const node = await startNode(app, join(folder, `data-${n}`), [], { environment, cwd: folder })
      onTestFinished(async () => void (await node.stop()))
      return node
    }),
  )
  let sent = 0
  return {
    place: url === '' ? folder : url,
    send: async (user, command, id, input) => {
      const { url } = started[sent++ % nodes] as (typeof started)[number]
      return (await post(url, command, id, input, { 'x-forwarded-user': user })).body
    },
    query: async (user, query, parameters = {}) => {
      const search = new URLSearchParams(parameters)
      const results = await Promise.all(
        started.map(async ({ url }) =>
          (await fetch(`${url}/queries/${query}?${search}`, { headers: { 'x-forwarded-user': user } })).json(),
        ),
      )
      for (const result of results) expect(result).toEqual(results[0])
      return results[0]
    },
    rows: async (sql) => (url === '' ? rowsOf(join(folder, 'data-0', `${database}.sqlite`), sql) : onPostgres(url, sql)),
  }
}
