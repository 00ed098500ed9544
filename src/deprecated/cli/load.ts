/** Supports the deprecated flags and input templates of `headrace load`. The help does not list them. */
import { type Command, Option } from 'commander'
import { warnDeprecated } from '../../std/options/deprecation.ts'
import { templateAsExpression } from './template.ts'

export interface OldLoadFlags {
  readonly prefer?: string
  readonly tenant?: string
}

interface ReplacedFlags extends OldLoadFlags {
  input?: string
  queryInput?: string
  header?: Readonly<Record<string, string>>
}

export function addOldLoadFlags(command: Command): void {
  for (const flags of ['--prefer <value>', '--tenant <name>']) command.addOption(new Option(flags).hideHelp())
}

/** Converts `--prefer` and input templates to their current form, and emits a warning for each. */
export function withoutOldLoadFlags<Flags extends ReplacedFlags>(parsedFlags: Flags): Flags {
  const flags = { ...parsedFlags }
  if (parsedFlags.prefer !== undefined) {
    warnDeprecated(`--prefer of headrace load is now -H 'Prefer: ${parsedFlags.prefer}'.`)
    flags.header = { prefer: parsedFlags.prefer, ...parsedFlags.header }
  }
  for (const name of ['input', 'queryInput'] as const) {
    const expression = templateAsExpression(parsedFlags[name] ?? '')
    if (expression === null) continue
    warnDeprecated(`The inputs of headrace load are JavaScript now: write ${expression} in place of ${parsedFlags[name]}.`)
    flags[name] = expression
  }
  return flags
}
