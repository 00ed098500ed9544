/**
 * The API for follow-ups. A follow-up is a command that another command sends in its own commit, to be applied now or
 * later. `owner/follow-ups` validates, stores and delivers follow-ups.
 */
import { checkOptions, refuseExtraArguments } from '../std/options/arguments.ts'

export interface SentCommand<Input> {
  readonly kind: 'command'
  readonly name: string
  readonly types?: { readonly input: Input } | undefined
}

export interface FollowUpOptions {
  /** The delay in milliseconds, counted from the time at which the sending command runs. Default: no delay. */
  readonly afterMs?: number | undefined
  /**
   * The time at which the follow-up is due: a `Date`, milliseconds since 1970, or an ISO 8601 string with a UTC offset.
   * A time in the past means no delay. Use either `at` or `afterMs`.
   */
  readonly at?: Date | number | string | undefined
  /**
   * A name of 1 to 512 bytes, by which `cancel` can remove the follow-up. Only one follow-up waits under each name in
   * the whole app, so a newer follow-up replaces an older one. With partitions, names count within a partition, and a
   * named follow-up must have the routing value of its sender.
   */
  readonly name?: string | undefined
}

/** A command to send, as `followUp` returns it. It has no effect until a handler passes it to `accept`, in `send`. */
export interface FollowUp extends FollowUpOptions {
  readonly kind: 'follow-up'
  readonly command: SentCommand<unknown>
  readonly input: unknown
}

/**
 * Cancels a follow-up that may wait in another partition, as in `accept(null, { cancel: [{ name, routingValue }] })`. For
 * another routing value, the cancel takes effect shortly after the commit, so the follow-up may still be applied first.
 */
export interface RoutedCancel {
  readonly name: string
  /** The routing value of the command that has sent the follow-up. It has no effect in an app without partitions. */
  readonly routingValue: string | number | boolean
}

/**
 * The follow-ups that a command sends: a list, or a function that returns the list.
 *
 * Use the function if a command sends itself, or if commands send each other. TypeScript cannot infer the type of a
 * command from an expression that contains the same command. It checks the body of a function later, but only if the
 * expected type has no call signature.
 */
export type FollowUps = readonly FollowUp[] | CallableFunction

/**
 * Describes a command that `accept` sends, now or later.
 *
 * ```ts
 * tables.orders.insert({ id, ...input, state: 'open' })
 * const timer = followUp(expire, { order: id }, { afterMs: 600_000, name: `expire:${id}` })
 * return accept(null, { send: [timer] })
 * ```
 *
 * The follow-up gets the tenant and the caller of the sending command. Throws 'option-unknown' or 'option-invalid'.
 */
export function followUp<Input>(command: SentCommand<Input>, input: NoInfer<Input>, options?: FollowUpOptions): FollowUp
export function followUp(command: SentCommand<unknown>, input: unknown, options: FollowUpOptions = {}, ...extra: unknown[]): FollowUp {
  refuseExtraArguments('followUp(command, input, options)', extra)
  checkOptions('followUp()', options, followUpOptionNames)
  return { kind: 'follow-up', command, input, afterMs: options.afterMs, at: options.at, name: options.name }
}

const followUpOptionNames = ['afterMs', 'at', 'name']
