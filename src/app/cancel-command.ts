/**
 * The built-in command that carries a cancel to another partition. It is sent as an ordinary follow-up, so it is applied
 * once, in order, and also after a change of the number of partitions. Only the definition of a partition has it.
 */
import { type AnyCommand, accept } from './command.ts'
import type { RoutedCancel } from './follow-up.ts'

export const cancelCommand: AnyCommand = {
  kind: 'command',
  // The name is stored, so it must never change. No command of an app can have a colon in its name.
  name: 'headrace:cancel',
  options: {
    // The sender has validated the input.
    input: { '~standard': { version: 1, vendor: 'headrace', validate: (value) => ({ value }) } },
    key: ({ routingValue }: RoutedCancel) => String(routingValue),
    partitionBy: 'routingValue' satisfies keyof RoutedCancel,
    internal: true,
    tables: {},
  },
  handlers: { run: ({ input }) => accept(null, { cancel: [input] }) },
}
