/**
 * Keeps the user variables of one command or query from the next one. A variable such as `@tenant` belongs to the
 * session, and no rollback clears it. So the variables that an app's statements assign are set to NULL before the
 * session runs a call for another scope. An assignment inside a stored program is not seen.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { MethodCall } from '../../sql/database-method-calls.ts'

const variable = /(?<![@\w$'"`])@(?:[\w$.]{1,64}(?![\w$.])|`[^`]{1,64}`)/g
const quotedText = /'(?:[^'\\]|\\.)*'/gs
const none: readonly string[] = []

const variablesIn = (text: string): string[] => (text.match(variable) ?? []).map((name) => name.toLowerCase())

/** Returns the text of a statement without its strings, or null if the call cannot mention a variable. */
function textOf(call: MethodCall): string | null {
  return call.method === 'sql' && call.parts.some((part) => part.includes('@')) ? call.parts.join('?').replace(quotedText, "''") : null
}

function assignedBy(call: MethodCall): readonly string[] {
  const text = textOf(call)
  if (text === null) return none
  const targets = text.match(/@(?:[\w$.]+|`[^`]+`)\s*:=|\binto\s+@[\s\S]*?(?:\bfrom\b|$)|\bcall\b[\s\S]*/gi) ?? []
  return targets.flatMap(variablesIn)
}

/** For each session, the variables that are set, and the scope that has set them. */
const assigned = new WeakMap<object, { readonly scope: object; readonly names: Set<string> }>()

/** Returns the statement that clears the variables of another scope, or null. Call `forgetVariables` once it has run. */
export function clearingSql(session: object, scope: object): string | null {
  const known = assigned.get(session)
  return known === undefined || known.scope === scope ? null : `set ${[...known.names].map((name) => `${name} = null`).join(', ')}`
}

export function forgetVariables(session: object): void {
  assigned.delete(session)
}

export function recordVariables(session: object, scope: object, call: MethodCall): void {
  const names = assignedBy(call)
  if (names.length > 0) assigned.set(session, { scope, names: new Set([...(assigned.get(session)?.names ?? []), ...names]) })
}

/**
 * Throws 'statement-refused' if a read uses a variable from an earlier read of its query, because each read may run in
 * another session. `earlier` collects the variables of the query.
 */
export function refuseEarlierVariables(call: MethodCall, earlier: Set<string>, database: string): void {
  const own = assignedBy(call)
  const used = variablesIn(textOf(call) ?? '').find((name) => earlier.has(name) && !own.includes(name))
  if (used !== undefined)
    throw new HeadraceError(
      'statement-refused',
      `In a query, ${used} does not keep its value from one statement on '${database}' to the next. Pass the value as a parameter.`,
    )
  for (const name of own) earlier.add(name)
}
