/** The *live tables* of an app are the tables that its live queries declare. Only writes to these tables produce tags (`tags.ts`). */
import { type AnyQuery, isLive } from '../../app/query.ts'
import type { Tables } from '../../app/table.ts'
import { digestOf } from '../../std/hash.ts'

/** Equal for all declarations that spell a table alike, on every node. */
export const liveNameOf = ({ database, name }: Tables[string]): string => `${database.name} ${name}`

/** Returns one declaration for each `liveNameOf`. */
export function liveTablesOf(queries: ReadonlyMap<string, AnyQuery>): Tables[string][] {
  const declared = [...queries.values()].filter(isLive).flatMap(({ definition }) => Object.values(definition.tables ?? {}))
  return [...new Map(declared.map((table) => [liveNameOf(table), table])).values()]
}

/** Raise this when tags, their keys or the `fold` of a type change, because home may still have the tags of unfinished batches. */
const tagsVersion = 1

/** See `HomeOptions.taggingKey`. */
export function taggingKeyOf(queries: ReadonlyMap<string, AnyQuery>): string | undefined {
  const names = liveTablesOf(queries).map(liveNameOf)
  return names.length === 0 ? undefined : `tagging-${tagsVersion}-${digestOf(JSON.stringify(names.sort()))}`
}
