/** Checks the arguments that an app's handlers pass. Apps run without a type check, so a wrong argument must not be ignored. */
import { isThenable } from '../async/thenable.ts'
import { HeadraceError } from '../errors/errors.ts'
import { checkNames } from './bounds.ts'

/** Returns the built-in type of a value, such as 'Map'. An instance of the app's own class is an 'Object'. */
export const typeTagOf = (value: unknown): string => Object.prototype.toString.call(value).slice('[object '.length, -1)

/** Names the type of a wrong value for a message, as in "a string" or "a promise". */
export function describeType(value: unknown): string {
  if (value === undefined || value === null) return String(value)
  if (isThenable(value)) return 'a promise'
  if (Array.isArray(value)) return 'a list'
  const tag = typeTagOf(value)
  const type = typeof value === 'object' && tag !== 'Object' ? tag : typeof value
  return `${/^[aeio]/i.test(type) ? 'an' : 'a'} ${type}`
}

/** For a returned value that is refused. If it is a promise, nothing awaits it, and its rejection would terminate the process. */
export function discardPromise(value: unknown): void {
  if (isThenable(value)) value.then(undefined, () => undefined)
}

/** Like `checkNames`, but also throws 'option-invalid' if the options are not an object. */
export function checkOptions(owner: string, options: object, known: readonly string[], accepted: readonly string[] = known): void {
  if (Object.prototype.toString.call(options) !== '[object Object]')
    throw new HeadraceError(
      'option-invalid',
      `The options of ${owner} must be an object such as { ${known[0]}: … }, not ${describeType(options)}.`,
    )
  checkNames(owner, options, known, accepted)
}

/** Throws 'option-invalid' if a call has more arguments than its signature, such as 'reject(code, detail)'. */
export function refuseExtraArguments(signature: string, extra: readonly unknown[]): void {
  if (extra.length > 0 && extra.some((each) => each !== undefined))
    throw new HeadraceError(
      'option-invalid',
      `${signature} takes no further argument. Remove the argument, because it would have no effect.`,
    )
}
