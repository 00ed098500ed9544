/**
 * Hides internal queries from clients. A request reaches such a query only if it has the mark `isFromApp`, which only
 * `app.query`, `app.watch` and `perform` set. So a route cannot forget the check.
 */
import { HeadraceError } from '../std/errors/errors.ts'
import { nearestWord } from '../std/text/nearest-word.ts'
import type { AnyQuery } from './query.ts'

type Queries = ReadonlyMap<string, AnyQuery>

export const publicQueriesOf = (queries: Queries): AnyQuery[] => [...queries.values()].filter(({ definition }) => !definition.internal)

export const publicQueryNamesOf = (queries: Queries): string[] => publicQueriesOf(queries).map(({ name }) => name)

export function unknownQuery(queries: Queries, name: string): HeadraceError {
  const suggestion = nearestWord(name, publicQueryNamesOf(queries))
  return new HeadraceError(
    'query-unknown',
    `There is no query ${JSON.stringify(name.slice(0, 80))}${suggestion === null ? '' : `; did you mean '${suggestion}'?`}`,
  )
}

/**
 * Returns undefined if this version of the app lacks the query, which another node may then serve. Throws
 * 'query-unknown' if a client asks for an internal query, whatever the versions of other nodes allow.
 */
export function findQuery(
  queries: Queries,
  request: { readonly query: string; readonly isFromApp?: true | undefined },
): AnyQuery | undefined {
  const query = queries.get(request.query)
  if (query?.definition.internal && request.isFromApp !== true) throw unknownQuery(queries, request.query)
  return query
}
