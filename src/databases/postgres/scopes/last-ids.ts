/**
 * A session remembers the *last ids* that it has taken from sequences, which `currval` and `lastval` return. Each scope
 * must start without them. But discarding them also wastes the numbers that the session has cached. So they are
 * discarded only if a statement of the app, or something in the database, reads them.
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
export const lastIdFunctions = '1575|2559'
const lastIdCall = `':funcid (${lastIdFunctions}) '`

/** True if a function, a view or a stored expression reads a last id. */
export const readsLastIdSql = `(exists (select from pg_proc p where oid = any(array(select oid from pg_proc where oid >= 16384))
    and case when prosrc <> '' then prosrc ~* '\\m(currval|lastval)\\M' else to_jsonb(p) ->> 'prosqlbody' ~ ${lastIdCall} end)
  or exists (${expressionsWhere(`tree ~ ${lastIdCall}`)})
  or exists (select from pg_rewrite where oid = any(array(select oid from pg_rewrite where oid >= 16384)) and ev_action::text ~ ${lastIdCall}))`
