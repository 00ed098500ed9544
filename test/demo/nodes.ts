/**
 * An example on its nodes: one on a SQLite file, or any number on one PostgreSQL
 * database. Its rows are read back by the test itself, past Headrace.
 */
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, onTestFinished } from 'vitest'
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { onPostgres } from '../cli/databases.ts'
import { headrace, post, startNode } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { rowsOf, temporaryFolder } from '../support/apps.ts'
import { sampled } from '../support/sample.ts'
import { newDatabase } from '../support/shared-servers.ts'

export interface Place {
  readonly engine: 'SQLite' | 'PostgreSQL'
  readonly nodes: number
  /** Why it cannot be tried here; empty when it can. */
  readonly because: string
}

const missing = serverMissing('postgres')

const onThreeNodes = sampled(['chat', 'match'] as const, 1)

/** Each example runs on SQLite on every commit. The examples on three nodes are sampled. */
export function placesOf(example: 'chat' | 'match'): Place[] {
  const places: Place[] = [{ engine: 'SQLite', nodes: 1, because: '' }]
  if (onThreeNodes.includes(example)) places.push({ engine: 'PostgreSQL', nodes: 3, because: skipSuffix(missing) })
  return places
}

export interface Example {
  /** Where its queues are: the url of the database, or the folder of the files. */
  readonly place: string
  /** Sends a command for somebody, each time to the next node. */
  send(user: string, command: string, id: string, input: unknown): Promise<Record<string, unknown>>
  /** Asks every node, which must all answer alike. */
  query(user: string, query: string, parameters?: Readonly<Record<string, string>>): Promise<unknown>
  rows(sql: string): Promise<Record<string, unknown>[]>
}

/** Starts `examples/NAME`, whose database has the name `database`; it ends with the test. */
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
