/** How old names keep working: options are renamed at the door and named in a warning, fields are added beside today's. The names are in `src/deprecated`. */
import { HeadraceError } from '../errors/errors.ts'
import { escapeForDisplay } from '../text/escape.ts'

/** `now` takes the value of the old option. `idle` says why the option does nothing any more. */
export type OldOption = { readonly now: string; readonly idle?: string } | { readonly now?: undefined; readonly idle: string }
export type OldOptions = Readonly<Record<string, OldOption>>

const warned = new Set<string>()

/** Once in a process. A warning of Node reaches a program that has no logger, and `--no-deprecation` silences it. */
export function warnDeprecated(line: string): void {
  if (warned.has(line)) return
  warned.add(line)
  process.emitWarning(escapeForDisplay(line), { type: 'DeprecationWarning', code: 'HEADRACE_DEPRECATED' })
}

/** A line for each old option that is given. `owner` ends the subject: 'of createQueue'. */
export function deprecationMessages(owner: string, input: object, old: OldOptions): string[] {
  return Object.entries(old)
    .filter(([name]) => valueIn(input, name) !== undefined)
    .map(([name, option]) => `${name} ${owner} ${describeDeprecation(option)}.`)
}

function describeDeprecation({ now, idle }: OldOption): string {
  if (idle === undefined) return `is now named ${now}`
  return now === undefined ? `no longer has any effect: ${idle}` : `is deprecated: ${idle}`
}

/** The options under today's names alone. Throws 'option-invalid' when an old and a new name have different values. */
export function renameOldOptions<Options extends object>(owner: string, input: Options, old: OldOptions): Options {
  if (!Object.keys(old).some((name) => name in input)) return input
  const options = Object.fromEntries(Object.entries(input).filter(([name]) => !Object.hasOwn(old, name)))
  for (const [name, { now }] of Object.entries(old)) {
    const value = valueIn(input, name)
    if (value === undefined || now === undefined) continue
    if ((valueIn(input, now) ?? value) !== value)
      throw new HeadraceError('option-invalid', `${name} ${owner} is the old name of ${now}, and their values differ. Remove ${name}.`, {
        details: { option: name },
      })
    options[now] = value
  }
  return options as Options
}

/** As `renameOldOptions`, and warns at once. */
export function renameOldOptionsWithWarning<Options extends object>(owner: string, input: Options, old: OldOptions): Options {
  const options = renameOldOptions(owner, input, old)
  if (options !== input) deprecationMessages(owner, input, old).forEach(warnDeprecated)
  return options
}

/** An empty environment variable is not set. */
function valueIn(input: object, name: string): unknown {
  const value = (input as Readonly<Record<string, unknown>>)[name] ?? ''
  return value === '' ? undefined : value
}

/** A copy in which the old fields can be read. They are not enumerable, so JSON and comparisons see today's fields alone. */
export function withOldFields<Current extends object, Old extends object>(now: Current, old: Old): Current & Old {
  const fields = Object.entries(old).map(([name, value]: [string, unknown]) => [name, { value }] as const)
  return Object.defineProperties({ ...now }, Object.fromEntries(fields)) as Current & Old
}
