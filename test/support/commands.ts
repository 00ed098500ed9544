/** Builds commands in the owner's internal representation, for unit tests of the owner's modules. */
import type { AnyCommand } from '../../src/app/command.ts'
import type { Entry } from '../../src/home/contract.ts'
import type { Command } from '../../src/owner/command-state.ts'
import { scopedId } from '../../src/owner/outcome.ts'
import { digestOf } from '../../src/std/hash.ts'

export function entryFor(position: number, overrides: Partial<Entry> & { readonly callerId?: string } = {}): Entry {
  const { callerId = `id-${position}`, command = 'thing.do', tenant = 'default', input = '{}', ...rest } = overrides
  return {
    position,
    key: 'k',
    id: scopedId(command, tenant, callerId),
    command,
    tenant,
    caller: '',
    input,
    digest: digestOf(input),
    acceptedAt: 1_700_000_000_000 + position,
    attempts: 0,
    kills: 0,
    suspect: false,
    ...rest,
  }
}

export function commandFor(
  position: number,
  overrides: Partial<Entry> & { readonly callerId?: string } = {},
  definition: AnyCommand | null = null,
): Command {
  const entry = entryFor(position, overrides)
  return {
    entry,
    definition,
    validated: { value: JSON.parse(entry.input), caller: null },
    takenAt: 0,
    inHome: false,
    isDurable: false,
    parked: false,
    caller: null,
  }
}
