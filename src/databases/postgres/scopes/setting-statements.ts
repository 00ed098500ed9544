/** Recognises the statements of an app that may change a setting. A function of the app's own can hide such a change. */
import { asciiLowerCase } from '../../../std/text/sql-names.ts'
import { firstWordIndex, functionCallPattern } from '../../../std/text/sql-text.ts'
import { isCatalogQuery } from '../../sql/table-schema.ts'

/** The keywords and common built-in functions that may precede a parenthesis, and that change no setting. */
const harmlessCalls = functionCallPattern(
  `in any all some exists values and or not on as where from using over cast by when then else having filter array row distinct union intersect
  except select join lateral conflict set returning limit offset between like ilike materialized group varchar numeric timestamp
  count sum min max avg bool_and bool_or coalesce nullif greatest least lower upper length abs round floor ceil trim substring concat concat_ws
  now date_trunc extract to_char row_number rank dense_rank lag lead string_agg array_agg unnest generate_series nextval gen_random_uuid
  current_setting json_agg jsonb_agg json_build_array jsonb_build_array json_build_object jsonb_build_object to_json to_jsonb row_to_json`,
)
const insertTarget = /\binsert\s+into\s+(?:"[^"]*"|[\w$.])+(?:\s+as\s+(?:"[^"]*"|\w+))?\s*\(/gi
const anyCall = /([\w"\u0080-\uffff]\$*|\*\/|--[^\n]*\n)\s*\(/

const namedCall = /(?:"([^"]+)"|(?<![\w$\u0080-\uffff])([\w$\u0080-\uffff]+))(?:\s|--[^\n]*\n|\/\*(?:(?!\*\/)[\s\S])*\*\/)*\(/g

/**
 * A SQL literal with a regular expression for the source of a function that changes a setting. SET counts only at the
 * start of a statement or of a string, because it is also a part of UPDATE.
 */
export const settingSourcePattern = String.raw`$re$set_config|update\s+(pg_catalog\.)?pg_settings|(^|[;'$]|\*/|--[^\n]*\n|\m(begin|then|else|loop))\s*(re)?set\s$re$`

/** SQL for a LIKE pattern that matches a parsed expression with a call of `set_config`. */
export const setConfigPattern = `'%:funcid ' || 'pg_catalog.set_config'::regproc::oid || ' %'`

/** Selects the catalog and the OID of each default, check, domain, policy, rule and trigger condition whose `tree` matches. */
export const expressionsWhere = (
  condition: string,
): string => `select tableoid, oid from (select tableoid, oid, adbin::text as tree from pg_attrdef
  union all select tableoid, oid, tgqual::text from pg_trigger
  union all select tableoid, oid, conbin::text from pg_constraint union all select tableoid, oid, typdefaultbin::text from pg_type
  union all select tableoid, oid, concat(polqual, polwithcheck) from pg_policy
  union all select tableoid, oid, concat(ev_qual, ev_action) from pg_rewrite where ev_type <> '1') as expressions
  where oid >= 16384 and ${condition}`

export const settingExpressionsSql = expressionsWhere(`tree like ${setConfigPattern}`)

const withoutHarmlessCalls = (text: string): string => text.replace(insertTarget, ',').replace(harmlessCalls, ',')

/** Returns true if the statement can change a setting without calling a function of the app. */
export function isSettingStatement(parts: readonly string[]): boolean {
  const text = parts.join('?')
  return /^(?:set|reset|do|call)\b/i.test(text.slice(firstWordIndex(text))) || /pg_settings|set_config/i.test(text)
}

/** Returns false only if the text shows that the statement itself changes no setting. A trigger may still change one. */
export function mayChangeSettings(parts: readonly string[]): boolean {
  if (isCatalogQuery(parts)) return false
  const text = parts.join('?')
  return isSettingStatement(parts) || anyCall.test(withoutHarmlessCalls(text.slice(firstWordIndex(text))))
}

/** Returns the names that precede a parenthesis and are not known to be harmless, without their schemas. */
export function calledFunctions(parts: readonly string[]): string[] {
  const calls = withoutHarmlessCalls(parts.join('?')).matchAll(namedCall)
  return [...new Set(Array.from(calls, ([, quoted, plain = '']) => quoted ?? asciiLowerCase(plain)))]
}

/** No query of Headrace may precede LOCK TABLE, because above READ COMMITTED the first query takes the snapshot. */
export const isLockStatement = ([first = '']: readonly string[]): boolean => /^lock\b/i.test(first.slice(firstWordIndex(first)))
