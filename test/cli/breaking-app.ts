/** An app whose commands become dead letters, and a helper that lists the dead letters through the command line. */
import { headrace } from './headrace.ts'

/**
 * The source of an app with one command. The command fails for `poison` input unless the file named by SWITCH exists.
 * The resulting dead letter blocks its key.
 */
export const breakingApp = `
  import { existsSync } from 'node:fs'
  import { accept, command, defineApp, query } from 'headrace'
  import { sqlite } from 'headrace/sqlite'
  const any = { '~standard': { version: 1, vendor: 'test', validate: (value: unknown) => ({ value: value as any }) } } as const
  const log = sqlite('log', { schema: 'create table if not exists log (n integer primary key, id text not null)' })
  const write = command('log.write', {
    input: any, key: (input) => input.key, databases: { log }, retries: 1, onDeadLetter: 'block',
    async run({ id, input, databases }) {
      if (input.poison && !existsSync(process.env.SWITCH!)) throw new Error('no such luck')
      await databases.log.insertMany('log', [{ id }])
      return accept()
    },
  })
  const all = query('log.all', { input: any, databases: { log }, load: async (_, { log }) => (await log.sql\`select id from log order by n\`).map((row) => row.id) })
  export default defineApp({ name: 'log', commands: [write], queries: [all], retryBaseMs: 1, retryMaxMs: 10 })`

export interface ListedDeadLetter {
  readonly position: number
  readonly id: string
  readonly key: string
  readonly code: string
  readonly message: string
  readonly input: unknown
}

/** Returns the dead letters that `headrace dlq ls` lists. `where` has the arguments that select a node or a data directory. */
export async function listDeadLetters(...where: string[]): Promise<ListedDeadLetter[]> {
  const { stdout } = await headrace(['dlq', 'ls', '--json', ...where])
  return stdout === ''
    ? []
    : stdout
        .trimEnd()
        .split('\n')
        .map((line) => JSON.parse(line) as ListedDeadLetter)
}
