/**
 * Works out from a table's constraints what the server requires of each column. The database methods use the result to
 * decide whether they may merge rows with the same key, and whether an amount can be proposed as a new row's value.
 *
 * Only checks that compare columns and numbers, such as `sold >= 0 and sold <= capacity`, are understood. Every other
 * check is assumed to depend on each column that it names, in an unknown way.
 */
import { quoteIdentifier } from '../../../std/text/sql-names.ts'
import { mentionedIn } from '../../sql/table-schema.ts'

/** One side of a comparison in a check. For example, `cents >= 0` is a lower bound of `cents`. */
export interface Bound {
  readonly isLower: boolean
  readonly isStrict: boolean
  /** The number that the column is compared with, or the name of another column. */
  readonly limit: number | string
}

export interface ColumnConstraints {
  readonly bounds: readonly Bound[]
  /** True if a check or a policy reads the column, and is not fully described by `bounds`. */
  readonly hasOtherChecks: boolean
  /** True if the column is part of a unique index, an exclusion constraint or a foreign key. */
  readonly isRelated: boolean
  /** True if the column is part of a unique index or an exclusion constraint, so that one row's value can block another row. */
  readonly mayConflict: boolean
  readonly isExclusive: boolean
}

/** The SQL text of a table's constraints, as the server prints it. */
export interface ConstraintTexts {
  readonly checks?: readonly string[]
  readonly uniqueIndexes?: readonly string[]
  readonly foreignKeys?: readonly string[]
  readonly exclusions?: readonly string[]
}

export interface ColumnTexts {
  readonly name: string
  /** The checks of the column's domain, which call the column VALUE. */
  readonly domainChecks: readonly string[]
  /** The expression of a generated column, or null for any other column. */
  readonly generatedAs: string | null
}

export function constraintsOf(
  columns: readonly ColumnTexts[],
  { checks = [], uniqueIndexes = [], foreignKeys = [], exclusions = [] }: ConstraintTexts,
): (column: string) => ColumnConstraints {
  const plain = new Set(columns.filter(({ generatedAs }) => generatedAs === null).map(({ name }) => name))
  const ofDomains = columns.flatMap(({ name, domainChecks }) =>
    domainChecks.map((check) => check.replace(/\bVALUE\b/g, () => quoteIdentifier(name))),
  )
  const parsed = [...checks, ...ofDomains].map((check) => ({ check, bounds: boundsIn(check, plain) }))
  /** A constraint on a generated column also applies to the columns that the generated column is computed from. */
  const readBy = (texts: readonly string[]): ((column: string) => boolean) => {
    const isNamed = mentionedIn(texts.map(withoutStrings))
    const expressions = columns.flatMap(({ name, generatedAs }) => (isNamed(name) ? (generatedAs ?? []) : []))
    return mentionedIn([...texts, ...expressions].map(withoutStrings))
  }
  const hasOtherChecks = readBy(parsed.flatMap(({ check, bounds }) => (bounds === null ? check : [])))
  const isRelated = readBy([...uniqueIndexes, ...foreignKeys, ...exclusions])
  const mayConflict = readBy([...uniqueIndexes, ...exclusions])
  const isExclusive = readBy(exclusions)
  return (name) => ({
    bounds: parsed.flatMap(({ bounds }) => bounds ?? []).filter(({ column }) => column === name),
    hasOtherChecks: hasOtherChecks(name),
    isRelated: isRelated(name),
    mayConflict: mayConflict(name),
    isExclusive: isExclusive(name),
  })
}

/** Returns true if the number is certain to satisfy the bound. */
export function satisfies(value: number, { isLower, isStrict, limit }: Bound): boolean {
  if (typeof limit !== 'number') return false
  return value === limit ? !isStrict : isLower ? value > limit : value < limit
}

const withoutStrings = (sql: string): string => sql.replace(/("[^"]*")|'[^']*'/g, '$1')

const numericCast = /::(?:smallint|integer|bigint|numeric|real|double precision)\b/g
const operand = String.raw`'?-?\d{1,9}(?:\.\d{1,6})?'?|[a-z_]\w*|"\w+"`
const comparison = new RegExp(String.raw`^\s*(${operand})\s+([<>])(=?)\s+(${operand})\s*$`)

/**
 * Returns null unless the check consists only of comparisons, joined by AND. A check that is NOT VALID also gives null,
 * because a stored row may already be outside its bounds.
 */
function boundsIn(check: string, columns: ReadonlySet<string>): (Bound & { readonly column: string })[] | null {
  const terms = check
    .replace(/^CHECK /, '')
    .replace(numericCast, '')
    .replace(/[()]/g, ' ')
    .split(' AND ')
  const bounds: (Bound & { readonly column: string })[] = []
  for (const term of terms) {
    const [, leftText, operator, orEqual, rightText] = comparison.exec(term) ?? []
    if (leftText === undefined || rightText === undefined) return null
    const [left, right] = [operandOf(leftText), operandOf(rightText)]
    for (const [column, limit, isLower] of [
      [left, right, operator === '>'],
      [right, left, operator === '<'],
    ] as const) {
      if (typeof column === 'number') continue
      if (!columns.has(column)) return null
      bounds.push({ column, isLower, isStrict: orEqual === '', limit })
    }
  }
  return bounds
}

const operandOf = (text: string): number | string => (/^['\d-]/.test(text) ? Number(text.replaceAll("'", '')) : text.replaceAll('"', ''))
