/**
 * The built-in command that carries a cancel to another routing value. It is sent as an ordinary follow-up, so it is applied
 * once, in order, and also after a change of the number of partitions. Only the definition of a partition has it.
 */
import { keyBytesMax } from './command-key.ts'
import { type AnyCommand, accept } from './command.ts'
import type { RoutedCancel } from './follow-up.ts'

/** A cancel has a key of its own. Behind a blocked key of the app, it could remove a follow-up that was sent after it. */
const keySuffix = '/headrace:cancel'
export const routingValueBytesMax = keyBytesMax - keySuffix.length

export const cancelCommand: AnyCommand = {
  kind: 'command',
  // The name is stored, so it must never change. No command of an app can have a colon in its name.
  name: 'headrace:cancel',
  options: {
    // The sender has validated the input.
    input: { '~standard': { version: 1, vendor: 'headrace', validate: (value) => ({ value }) } },
    key: ({ routingValue }: RoutedCancel) => routingValue + keySuffix,
    partitionBy: 'routingValue' satisfies keyof RoutedCancel,
    internal: true,
    tables: {},
  },
  handlers: { run: ({ input }) => accept(null, { cancel: [input] }) },
}
