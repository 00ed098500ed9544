/**
 * Backward compatibility for integers beyond 32 bits. The SQLite driver binds numbers as doubles, so `database-methods.ts`
 * converts whole numbers to integers. Earlier releases left such large numbers as doubles, and programs and data from those
 * releases must keep working:
 *
 * - An arithmetic operand in the app's own SQL is still bound as a double, so that `used / ${5e9}` keeps its fraction.
 * - A key that was stored in a text column as '4915112345678.0' still matches the number (`legacy-keys.ts`).
 */
import type { SqlValue } from '../../contract.ts'

export const isLargeInteger = (value: SqlValue | undefined): value is number =>
  typeof value === 'number' && value !== (value | 0) && Number.isSafeInteger(value)

export const quotedOrComment = /('[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\])|--[^\n]*|\/\*[\s\S]*?\*\//g

/** Returns, for each parameter, whether it is next to + - * or /. Parentheses that enclose only the parameter are ignored. */
export function findArithmeticOperands(parts: readonly string[]): boolean[] {
  const bare = parts.map((part) => part.replace(quotedOrComment, (_, quoted) => (quoted === undefined ? '' : '_')).replace(/\s/g, ''))
  return bare.slice(1).map((after, index) => {
    const before = bare[index] as string
    let depth = 0
    while (before.at(-1 - depth) === '(' && after[depth] === ')') depth += 1
    return /[-+*/]/.test(`${before.at(-1 - depth) ?? ''}${after[depth] ?? ''}`)
  })
}
