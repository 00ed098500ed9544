/**
 * A session remembers the *last ids* that it has taken from sequences, which `currval` and `lastval` return. Each scope
 * must start without them. But discarding them also wastes the numbers that the session has cached. So a command
 * discards them only if a statement of the app, or something in the database, reads them. A query has no commit that
 * could confirm this, so it always discards them if its session is shared with writers.
 */
import { cachedPart } from '../system-tables/statements.ts'
import { expressionsWhere } from './setting-statements.ts'

export const discardLastIds = cachedPart('discard sequences')

const lastIdCallInText = /\b(?:currval|lastval)"?\s*\(/i
const comment = /('[^']*')|--[^\n]*|\/\*[\s\S]*?\*\//g

/** A string counts too, because it may be code. */
export const callsLastId = (parts: readonly string[]): boolean =>
  parts.some((part) => /currval|lastval/i.test(part) && lastIdCallInText.test(part.replace(comment, '$1 ')))

/** The OIDs of `currval` and `lastval`. */
export const lastIdFunctions = ['1575', '2559']
const lastIdCall = `':funcid (${lastIdFunctions.join('|')}) '`

/** True in SQL if a view calls one of these functions. Views are long, and `strpos` is faster than a pattern. */
export const viewCalls = (functionIds: readonly string[]): string => `exists (select from (select ev_action::text || '' from pg_rewrite
    where oid = any(array(select oid from pg_rewrite where oid >= 16384)) offset 0) as view (tree)
  where ${functionIds.map((id) => `strpos(tree, ':funcid ' || ${id} || ' ') > 0`).join(' or ')})`

/** True in SQL if a function, a stored expression or a view reads a last id. `mayBeView` is a cheaper condition. */
export const readsLastIdSql = (mayBeView = 'true'): string => `(exists (select from pg_proc p
    where oid = any(array(select oid from pg_proc where oid >= 16384))
    and case when prosrc <> '' then prosrc ~* '\\m(currval|lastval)\\M' else to_jsonb(p) ->> 'prosqlbody' ~ ${lastIdCall} end)
  or exists (${expressionsWhere(`tree ~ ${lastIdCall}`)})
  or case when ${mayBeView} then ${viewCalls(lastIdFunctions)} else false end)`
