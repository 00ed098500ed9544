/** An app with an internal query, and with queries that reject. */
import { accept, command, defineApp, followUp, type HeadraceError, query, reject, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'
import { type ScoresOptions, schema } from './scores.ts'

type Options = Pick<ScoresOptions, 'urls' | 'partitions' | 'dataDir' | 'afterRead'> & { readonly internal?: boolean }

/** `internal.get` is internal. Both keyed queries reject a name without points. `score.copy` makes `perform` copy a secret to the name 'copy'. */
export function guardedApp({ urls = [], internal = true, afterRead, ...options }: Options) {
  const [url] = urls
  const database = url === undefined ? sqlite('scores', { schema }) : postgres('scores', urls.length === 1 ? { url } : { urls })
  const tables = { scores: table<{ name: string; points: number }>(database, 'score').key('name') }
  const input = z.object({ name: z.string() })
  const shared = { input, key: ({ name }: { name: string }) => name, partitionBy: 'name', tables }
  const loads: string[] = []
  const pointsQuery = <Name extends string>(queryName: Name, internal: boolean) =>
    query(queryName, {
      ...shared,
      internal,
      async load({ name }, { scores }) {
        loads.push(name)
        const points = (await scores.get(name))?.points ?? 0
        await afterRead?.(name, points)
        return points === 0 ? reject('no-points', `${name} has no points.`) : { points }
      },
    })
  const [score, secret] = [pointsQuery('score.get', false), pointsQuery('internal.get', internal)]
  const set = command('score.set', {
    ...shared,
    input: input.extend({ points: z.int() }),
    invalidates: ({ name }) => [name],
    run({ input, tables: { scores } }) {
      scores.upsert(input)
      return accept()
    },
  })
  const read = command('secret.read', {
    ...shared,
    perform: ({ input, query }) =>
      query(secret, input).catch(({ details }: HeadraceError) => ({ points: details?.['reason'] === 'no-points' ? -1 : -2 })),
    run: ({ performed }) => accept(null, { send: [followUp(set, { name: 'copy', ...performed })] }),
  })
  const copy = command('score.copy', { ...shared, run: ({ input }) => accept(null, { send: [followUp(read, input)] }) })
  const app = defineApp({ name: 'scores', commands: [set, read, copy], queries: [score, secret], ...options })
  return { app, score, secret, loads, set: (name: string, points: number) => app.submit(set, { name, points }) }
}
