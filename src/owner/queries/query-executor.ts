/** Runs the `load` of queries in this process, on read-only connections. A query with `tables` reads one snapshot of each database. */
import { type Identity, isRejection } from '../../app/command.ts'
import type { Definition } from '../../app/definition.ts'
import { isLive } from '../../app/query.ts'
import { withUserCodeTimeout } from '../../app/user-code-timeout.ts'
import { unwrapOrmError } from '../../databases/failure-contract.ts'
import type { QueryRun, Readers } from '../../home/contract.ts'
import type { QueryLoader } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { stringifyWithoutLoss } from '../../std/json/lost-values.ts'
import { isQueryRejection } from '../../watch/contract.ts'
import { beginLiveLoad } from '../live/nested-queries.ts'
import { createReadRecorders, type ReadRecorder } from '../live/read-recorder.ts'
import { readHandles } from '../tables/unbatched-access.ts'
import { ArgumentSource, type LoadArguments } from './argument-source.ts'
import { isCalledByRankedRun, RunRank } from './run-rank.ts'

/** `isAppInProcess` is true if a `load` could call `app.query`. */
export function createQueryLoader({ name: app, queries, databases }: Definition, readers: Readers, isAppInProcess = false): QueryLoader {
  const createRecorder = createReadRecorders(databases, (name) => readers.database(name))
  return {
    async load(message, timeoutMs) {
      const { query: name, tenant, silences = 0 } = message
      readers.observeTimeouts(silences)
      const query = queries.get(name)
      if (query === undefined) throw new HeadraceError('query-unknown', `There is no query '${name}'.`)
      const { databases: handles = {}, tables, key, live, load } = query.definition
      const source = new ArgumentSource(query, message, timeoutMs)
      let args = await source.create()
      // The rejection of a nested query may be private, so it is a failure unless `load` catches it.
      const failed = (what: string, cause: unknown): HeadraceError =>
        HeadraceError.is(cause) && !isQueryRejection(cause)
          ? cause
          : new HeadraceError('query-failed', `Query '${name}' ${what}: ${errorMessage(cause)}`, {
              cause,
            })
      let isOver = false
      let recorder: ReadRecorder | undefined
      const liveLoad = isAppInProcess && isLive(query) ? beginLiveLoad(app, name) : null
      let run: QueryRun | undefined
      let rank = isCalledByRankedRun() ? new RunRank(readers.rankPermits) : null
      const loadOnce = ({ value, caller }: LoadArguments, { database }: QueryRun): unknown => {
        const identity =
          live === 'public' || (key !== undefined && key.length <= 1) ? new SharedResultIdentity(name, live) : { tenant, caller }
        const databases: Record<string, unknown> = tables === undefined ? {} : readHandles(query, tables, database, recorder?.record)
        for (const [each, handle] of Object.entries(handles)) databases[each] = database(handle.name)
        const callLoad = (): unknown => load(value, databases as never, identity as never)
        const call = liveLoad === null ? callLoad : () => liveLoad.run(callLoad)
        return rank === null ? call() : rank.run(call)
      }
      // The outcome of a lost run is discarded. The next run has a rank, and arguments that no run has changed.
      const loadToEnd = async (): Promise<unknown> => {
        if (message.withReads) recorder = await createRecorder(tables ?? {})
        if (isOver) return
        run = readers.openRun({ hasSnapshots: tables !== undefined, timeoutMs, rank })
        try {
          const result = await loadOnce(args, run)
          if (!run.isLost) return result
        } catch (error) {
          if (!run.isLost) throw error
        }
        if (isOver) return
        rank ??= new RunRank(readers.rankPermits)
        args = await source.create()
        return loadToEnd()
      }
      const loadText = async (): Promise<string> => {
        let result: unknown
        try {
          result = await withUserCodeTimeout(`query '${name}'`, timeoutMs, loadToEnd, 'query-timeout')
        } catch (error) {
          throw failed('failed', (await unwrapOrmError(error)).error)
        } finally {
          isOver = true
          run?.close()
          rank?.end()
          liveLoad?.end()
        }
        if (isRejection(result)) {
          const detail = String(result.detail ?? `Query '${name}' rejected the request with '${result.code}'.`)
          throw new HeadraceError('query-rejected', detail, { details: { reason: String(result.code) } })
        }
        try {
          const text = stringifyWithoutLoss(result) ?? 'null'
          return recorder === undefined ? text : `${recorder.text}\n${text}`
        } catch (error) {
          throw failed('returned a result that cannot be serialized as JSON (a BigInt needs String())', error)
        }
      }
      try {
        return await loadText()
      } finally {
        await source.checkAfterLoad(args)
      }
    },
  }
}

/**
 * The identity that a query receives if it is public, or if its cache key ignores the caller. Reading the tenant or the caller throws,
 * because a result meant for one caller would be served to all callers.
 */
class SharedResultIdentity implements Identity {
  readonly #query: string
  readonly #isPublic: boolean

  constructor(query: string, live: unknown) {
    this.#query = query
    this.#isPublic = live === 'public'
  }

  get tenant(): never {
    throw this.#refusal('tenant')
  }

  get caller(): never {
    throw this.#refusal('caller')
  }

  #refusal(name: string): HeadraceError {
    const remedy = this.#isPublic
      ? "Replace live: 'public' with live: true."
      : `Include the ${name} in the cache key, as in key: (input, { ${name} }) => …, or leave the key out.`
    return new HeadraceError(
      'app-invalid',
      `Query '${this.#query}' reads the ${name}, and its cached results are shared by all callers. ${remedy}`,
    )
  }
}
