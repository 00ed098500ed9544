/** The flags of `headrace start` that correspond to deprecated options. The help does not list them. */
import { type Command, Option } from 'commander'
import { environmentName, flagName } from '../../app/options.ts'
import { renameOldOptions, renameOldOptionsWithWarning } from '../../std/options/deprecation.ts'
import { oldLimits, respellOptions } from '../app/options.ts'
import { oldEdgeOptions } from '../edge/options.ts'

const old = { ...oldLimits, ...oldEdgeOptions }

export function addOldFlags(command: Command, parse: (text: string) => number): void {
  for (const name of Object.keys(old)) command.addOption(new Option(`${flagName(name)} <n>`).argParser(parse).hideHelp())
  command.addOption(new Option('--no-short-way').implies({ fastPath: false }).hideHelp())
}

/**
 * A flag takes precedence over the environment, so if a flag sets a limit, that limit's deprecated variable is deleted
 * from `environment`. Throws 'option-invalid'.
 */
export function withoutOldFlags<Flags extends object>(parsedFlags: Flags, environment: NodeJS.ProcessEnv): Flags {
  const asTyped = Object.fromEntries(Object.entries(parsedFlags).map(([name, value]) => [flagName(name), value]))
  renameOldOptionsWithWarning('of headrace start', asTyped, respellOptions(old, flagName))
  const flags = renameOldOptions('of headrace start', parsedFlags, old)
  for (const [name, option] of Object.entries(oldLimits))
    if (name in parsedFlags || ('now' in option && option.now in flags)) delete environment[environmentName(name)]
  return flags
}
