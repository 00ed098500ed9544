/**
 * A session remembers its *last results*: the last generated id, the last numbers of MariaDB's sequences, and the row
 * count and warnings of the last statement. They belong to one scope (see `session-variables.ts`), so they are cleared
 * for the next one. The numbers of sequences cannot be cleared, so a statement may read only those that its scope is certain to have
 * taken. If a stored program reads them, no session serves a second scope.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'

/** MariaDB keeps its warnings until a statement reads a table. */
export const clearLastResultsSql = 'select last_insert_id(0) from (select 1) as cleared'

/** Matches a statement whose result would change if another statement were sent before it. */
export const readsLastStatement =
  /\b(?:row_count|found_rows)\s*\(|^\W*(?:get|show\s+(?:count\W+)?(?:warnings|errors))\b|@@[\w.]*(?:warning|error)_count/i
const usesLastId = /\blast_insert_id\s*\(|@@[\w.]*(?:last_insert_id|identity)\b/i

/** Throws 'statement-refused' if a query's statement uses the last results, because each read may run in another session. */
export function refuseLastResults(words: string, database: string): void {
  if (readsLastStatement.test(words) || usesLastId.test(words))
    throw new HeadraceError(
      'statement-refused',
      `In a query, a statement on '${database}' cannot read the id, the row count or the warnings of another. Use count(*) for found_rows().`,
    )
}

const name = /(?:`[^`]+`|[\w$\u0080-\uffff]+)/.source
const qualifiedName = String.raw`${name}(?:\s*\.\s*${name})?`
const oracleCall = new RegExp(String.raw`(${qualifiedName})\s*\.\s*(next|curr)val\b`, 'gi')
const sequenceCall = new RegExp(String.raw`(?<![\w$.])(?:(next|last)val\s*\(|(next|previous)\s+value\s+for)\s*(${qualifiedName})`, 'gi')
const sequencesByScope = new WeakMap<object, Set<string>>()

/** Call this after a failure that the scope survives, because the statement may have taken no number. */
export const forgetNumbers = (scope: object): boolean => sequencesByScope.delete(scope)

/** A call is certain to run if it begins a value of an inserted row, or an item of a SELECT without a table. */
function isAlwaysRun(words: string, index: number): boolean {
  const unquoted = (text: string): string => text.replace(/`[^`]*`/g, 'name')
  const before = unquoted(words.slice(0, index))
  const depth = before.split('(').length - before.split(')').length
  if (/^\s*(?:insert|replace)\b/i.test(before) && !/\b(?:select|update|returning)\b/i.test(before))
    return depth === 1
      ? /\bvalues?\s*\(/i.test(before) && /[,(]\s*$/.test(before)
      : depth === 0 && /(?:\bset\s|,)[^=(),]+=\s*$/i.test(before)
  const rest = unquoted(words).replace(/\bfrom\s+dual\W*$/i, '')
  return depth === 0 && /(?:\b(?:select|do)|,)\s*$/i.test(before) && !/\b(?:from|where|having|limit|update|explain)\b/i.test(rest)
}

/** Throws 'statement-refused' if a statement reads the last number of a sequence from which its scope has taken none. */
export function refuseEarlierNumbers(words: string, scope: object, database: string, sqlMode: ReadonlySet<string>): void {
  const calls = sqlMode.has('ORACLE')
    ? words.replace(oracleCall, (_, sequence, kind) => `${/next/i.test(kind) ? 'next' : 'last'}val(${sequence})`)
    : words
  for (const { 1: short, 2: long, 3: quoted = '', index } of calls.matchAll(sequenceCall)) {
    const sequence = quoted.replace(/[`\s]/g, '')
    const taken = sequencesByScope.get(scope) ?? new Set()
    const isNext = /next/i.test(`${short ?? long}`)
    if (isNext && !taken.has(sequence) && isAlwaysRun(calls, index)) sequencesByScope.set(scope, taken.add(sequence))
    if (!isNext && !taken.has(sequence))
      throw new HeadraceError(
        'statement-refused',
        `The last number of the sequence ${sequence} on '${database}' may be another command's. Use RETURNING, or first run SELECT nextval(${sequence}).`,
      )
  }
}
