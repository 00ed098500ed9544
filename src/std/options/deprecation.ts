/** How old names keep working: options are renamed at the door and named in a warning, fields are added beside today's. The names are in `src/deprecated`. */
import { HeadraceError } from '../errors/errors.ts'
import { shown } from '../text/escape.ts'

/** `now` takes the value of the old option. `idle` says why the option does nothing any more. */
export type OldOption = { readonly now: string; readonly idle?: string } | { readonly now?: undefined; readonly idle: string }
export type OldOptions = Readonly<Record<string, OldOption>>

const warned = new Set<string>()

/** Once in a process. A warning of Node reaches a program that has no logger, and `--no-deprecation` silences it. */
export function warnDeprecated(line: string): void {
  if (warned.has(line)) return
  warned.add(line)
  process.emitWarning(shown(line), { type: 'DeprecationWarning', code: 'HEADRACE_DEPRECATED' })
}

/** A line for each old option that is given. `owner` ends the subject: 'of createQueue'. */
export function deprecationsIn(owner: string, given: object, old: OldOptions): string[] {
  return Object.entries(old)
    .filter(([name]) => valueIn(given, name) !== undefined)
    .map(([name, option]) => `${name} ${owner} ${fateOf(option)}.`)
}

function fateOf({ now, idle }: OldOption): string {
  if (idle === undefined) return `is now named ${now}`
  return now === undefined ? `no longer has any effect: ${idle}` : `is deprecated: ${idle}`
}

/** The options under today's names alone. Throws 'option-invalid' when an old and a new name have different values. */
export function renamed<Given extends object>(owner: string, given: Given, old: OldOptions): Given {
  if (!Object.keys(old).some((name) => name in given)) return given
  const options = Object.fromEntries(Object.entries(given).filter(([name]) => !Object.hasOwn(old, name)))
  for (const [name, { now }] of Object.entries(old)) {
    const value = valueIn(given, name)
    if (value === undefined || now === undefined) continue
    if ((valueIn(given, now) ?? value) !== value)
      throw new HeadraceError('option-invalid', `${name} ${owner} is the old name of ${now}, and their values differ. Remove ${name}.`, {
        details: { option: name },
      })
    options[now] = value
  }
  return options as Given
}

/** As `renamed`, and warns at once. */
export function renamedWithWarning<Given extends object>(owner: string, given: Given, old: OldOptions): Given {
  const options = renamed(owner, given, old)
  if (options !== given) deprecationsIn(owner, given, old).forEach(warnDeprecated)
  return options
}

/** An empty environment variable is not set. */
function valueIn(given: object, name: string): unknown {
  const value = (given as Readonly<Record<string, unknown>>)[name] ?? ''
  return value === '' ? undefined : value
}

/** A copy in which the old fields can be read. They are not enumerable, so JSON and comparisons see today's fields alone. */
export function withOldFields<Now extends object, Old extends object>(now: Now, old: Old): Now & Old {
  const fields = Object.entries(old).map(([name, value]: [string, unknown]) => [name, { value }] as const)
  return Object.defineProperties({ ...now }, Object.fromEntries(fields)) as Now & Old
}
