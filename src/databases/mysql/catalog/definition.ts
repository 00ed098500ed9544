/** Reads keys and constraints from the output of SHOW CREATE TABLE, which prints one column, index or constraint per line. */

/** A rule that each version of a row must satisfy. */
export interface RowConstraint {
  /** The columns that the rule depends on, in lower case. */
  readonly columns: readonly string[]
  /** True if the rule only sets bounds on each column, so that it accepts every value between two accepted values. */
  readonly isRange: boolean
}

const identifier = /`((?:[^`]|``)+)`/g

export const namesIn = (sql = ''): string[] => [...sql.matchAll(identifier)].map(([, name = '']) => name.replaceAll('``', '`'))

/** Matches a unique key of MariaDB that lets rows share the other key columns if their periods do not overlap. */
export const overlapKeyPattern = /^ *(?:PRIMARY|UNIQUE) KEY .*` WITHOUT OVERLAPS\)/m

/** Returns the quoted column in which a system-versioned table stores the end of each version, if it declares one. */
export const rowEndOf = (definition: string): string | undefined => /^ *PERIOD FOR SYSTEM_TIME \(`.*`, (`.*`)\)/m.exec(definition)?.[1]

const periodPattern = /^ *PERIOD FOR (`.*`) \((`.*`), (`.*`)\)(?=,?$)/m

/** Returns the names of the two columns of the table's application-time period, if it has one. */
export const periodColumnsOf = (definition: string | null): string[] =>
  namesIn(
    periodPattern
      .exec(definition ?? '')
      ?.slice(2)
      .join(),
  )

/**
 * Splits a definition into lines without comments, and expresses MariaDB's periods as ordinary keys and checks:
 *
 * - The server adds the row end of a system-versioned table to every unique key. All current rows have the same row
 *   end, so the key is unique without it.
 * - A key WITHOUT OVERLAPS is unique with the period's start alone, and also with both of the period's columns.
 * - A period must start before it ends.
 */
export function linesOf(definition: string | null): string[] {
  const lines = (definition ?? '').split('\n').map((line) => line.trim().replace(/( COMMENT '([^'\\]|''|\\.)*')?,?$/, ''))
  const rowEnd = rowEndOf(definition ?? '')
  const [periodLine, period, start, end] = periodPattern.exec(lines.join('\n')) ?? []
  return lines.flatMap((line) => {
    if (line === periodLine) return [`CONSTRAINT ${period} CHECK (${start} < ${end})`]
    if (!/^(PRIMARY|UNIQUE) KEY/.test(line)) return [line]
    const key = rowEnd === undefined ? line : line.replace(`,${rowEnd}`, '')
    const [head = '', tail] = key.split(`${period} WITHOUT OVERLAPS`)
    return tail === undefined ? [key] : [`${head}${start}${tail}`, `UNIQUE KEY ${head.slice(head.indexOf('('))}${start},${end}${tail}`]
  })
}

/** Returns the column lists of the primary and unique keys, in their parentheses. */
export const uniqueIndexesOf = (lines: readonly string[]): string[] =>
  lines.filter((line) => /^(PRIMARY|UNIQUE) KEY/.test(line)).map((line) => line.slice(line.indexOf('(')))

/** Returns the columns of each unique key, except for the keys on prefixes and expressions. */
export const uniqueKeysOf = (lines: readonly string[]): string[][] =>
  uniqueIndexesOf(lines)
    .filter((key) => /^\((`(?:[^`]|``)+`( DESC)?,?)+\)/.test(key))
    .map(namesIn)

export const primaryKeyOf = (lines: readonly string[]): string[] => namesIn(lines.find((line) => line.startsWith('PRIMARY KEY')))

/** Returns true if a CHECK consists only of sums and comparisons with `<`, `>` or BETWEEN, joined by AND. */
const isRangeCheck = (sql: string): boolean =>
  !/<>|<=>/.test(sql) && /^[\s\d.()+-]*$/.test(sql.replace(identifier, '').replace(/[<>]=?|\b(?:and|between)\b/gi, ''))

/** Includes unique keys, foreign keys and UNSIGNED columns. A rule on a generated column applies to its sources. */
export function constraintsOf(lines: readonly string[], unsignedColumns: readonly string[]): RowConstraint[] {
  const lowerNames = (sql: string | undefined): string[] => namesIn(sql).map((name) => name.toLowerCase())
  const constraints = [
    ...unsignedColumns.map((name) => ({ columns: [name], isRange: true })),
    ...uniqueIndexesOf(lines).map((key) => ({ columns: lowerNames(key), isRange: false })),
  ]
  const sources = new Map<string, string[]>()
  for (const line of lines) {
    const [check, foreignKey, expression] = [/ CHECK (\(.*\))/, / FOREIGN KEY (\(.*?\))/, / GENERATED ALWAYS AS (\(.*\))/].map(
      (pattern) => pattern.exec(line)?.[1],
    )
    if (check !== undefined) constraints.push({ columns: lowerNames(check), isRange: isRangeCheck(check) })
    if (foreignKey !== undefined) constraints.push({ columns: lowerNames(foreignKey), isRange: false })
    if (expression !== undefined)
      sources.set(
        lowerNames(line)[0] ?? '',
        lowerNames(expression).flatMap((name) => sources.get(name) ?? name),
      )
  }
  return constraints.map((constraint) =>
    constraint.columns.some((name) => sources.has(name))
      ? { columns: constraint.columns.flatMap((name) => sources.get(name) ?? name), isRange: false }
      : constraint,
  )
}
