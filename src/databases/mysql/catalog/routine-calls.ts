/** Tells from the bodies of MariaDB's programs and views whether they call a stored routine. */
import { errnoOf } from '../../../connections/mysql/errors.ts'
import { mayCallRoutine } from '../methods/raw-sql.ts'
import type { QueryFunction } from '../system-tables/location.ts'

const quotedOrComment = /`[^`]*`|"[^"]*"|'[^']*'|\/\*(?!M?!)[\s\S]*?\*\/|(?:--(?=\s)|#)[^\n]*/g

/** Removes the comments, and whatever is in quotes. A body with an escaped quote stays whole, because the SQL mode decides what that means. */
export const codeOf = (body: string): string =>
  /\\['"]/.test(body) ? body : body.replace(quotedOrComment, (text) => (text[0] === "'" ? "''" : /^[`"]/.test(text) ? '`name`' : ' '))

/** What precedes a parenthesis in programs, besides the words that `mayCallRoutine` knows. */
const programWords = 'elseif while until return nextval setval tinyint smallint mediumint integer numeric varbinary datetime timestamp enum'
const unknownTable = 1109

async function readBuiltIns(query: QueryFunction): Promise<string[]> {
  try {
    return (await query('select lower(`function`) as name from information_schema.sql_functions')).map(({ name }) => String(name))
  } catch (error) {
    // MariaDB lists them since 10.6.
    if (errnoOf(error) === unknownTable) return []
    throw error
  }
}

/** Returns true if in doubt. */
export async function callsAnyRoutine(bodies: readonly string[], query: QueryFunction): Promise<boolean> {
  const calls = (code: string, builtIns: ReadonlySet<string>): boolean =>
    /\bcall\b/i.test(code) ||
    mayCallRoutine(
      code
        .replace(/\binto\s+[^\s(]+\s*\(/gi, ',(')
        .replace(/(?<![\w$.\u0080-\uffff])(\w+)\s*\(/g, (text, name: string) => (builtIns.has(name.toLowerCase()) ? ',(' : text)),
    )
  const known = new Set(programWords.split(' '))
  const doubtful = bodies.map(codeOf).filter((code) => calls(code, known))
  if (doubtful.length === 0) return false
  for (const name of await readBuiltIns(query)) known.add(name)
  return doubtful.some((code) => calls(code, known))
}
