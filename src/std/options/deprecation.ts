/**
 * Keeps deprecated names working. A deprecated option is renamed when it is passed in, and is reported in a warning. A
 * deprecated field is added next to the current fields. The deprecated names themselves are in `src/deprecated`.
 */
import { HeadraceError } from '../errors/errors.ts'
import { escapeForDisplay } from '../text/escape.ts'

/** `now` is the name of the current option that receives the value. `idle` explains why the option no longer has an effect. */
export type OldOption = { readonly now: string; readonly idle?: string } | { readonly now?: undefined; readonly idle: string }
export type OldOptions = Readonly<Record<string, OldOption>>

const warned = new Set<string>()

/** Warns once per process for each message. A Node.js warning is visible without a logger, and `--no-deprecation` silences it. */
export function warnDeprecated(line: string): void {
  if (warned.has(line)) return
  warned.add(line)
  process.emitWarning(escapeForDisplay(line), { type: 'DeprecationWarning', code: 'HEADRACE_DEPRECATED' })
}

/** Returns one message for each deprecated option that is set. `owner` follows the option's name, as in 'of createQueue'. */
export function deprecationMessages(owner: string, input: object, old: OldOptions): string[] {
  return Object.entries(old)
    .filter(([name]) => valueIn(input, name) !== undefined)
    .map(([name, option]) => `${name} ${owner} ${describeDeprecation(option)}.`)
}

function describeDeprecation({ now, idle }: OldOption): string {
  if (idle === undefined) return `is now named ${now}`
  return now === undefined ? `no longer has any effect: ${idle}` : `is deprecated: ${idle}`
}

/** Throws 'option-invalid' if a deprecated option and its replacement have different values. */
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

export function renameOldOptionsWithWarning<Options extends object>(owner: string, input: Options, old: OldOptions): Options {
  const options = renameOldOptions(owner, input, old)
  if (options !== input) deprecationMessages(owner, input, old).forEach(warnDeprecated)
  return options
}

/** An empty string counts as not set, because it may come from an empty environment variable. */
function valueIn(input: object, name: string): unknown {
  const value = (input as Readonly<Record<string, unknown>>)[name] ?? ''
  return value === '' ? undefined : value
}

/** Adds the fields of `old` to a copy of `now`. They are not enumerable, so JSON and comparisons see only the current fields. */
export function withOldFields<Current extends object, Old extends object>(now: Current, old: Old): Current & Old {
  const fields = Object.entries(old).map(([name, value]: [string, unknown]) => [name, { value }] as const)
  return Object.defineProperties({ ...now }, Object.fromEntries(fields)) as Current & Old
}
