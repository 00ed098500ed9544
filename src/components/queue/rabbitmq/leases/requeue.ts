/**
 * A message that is returned to its group's queue. The message is republished as a copy, because its attempt counts can
 * be stored only in its headers.
 */
import type { Tries } from '../../contract.ts'
import type { Delivered } from './deliveries.ts'
import type { Outgoing } from '../publishing/publisher.ts'
import { toDelayed } from '../delay-queues.ts'
import { attemptsHeader, crashesHeader, headerNumber, republishProperties } from '../message-format.ts'

export interface Requeue extends Tries {
  readonly held: Delivered
  /** The earliest time for the message's next attempt, in milliseconds since 1970. 0 means immediately. */
  readonly dueAt: number
}

export const requeueAfter = (held: Delivered, { attempts, crashes }: Tries, delayMs: number): Requeue => ({
  held,
  attempts,
  crashes,
  dueAt: delayMs > 0 ? Date.now() + delayMs : 0,
})

/** A copy loses the `redelivered` flag. So if that flag is set, the interrupted attempt is added to the counts. */
export function requeueUnstarted(held: Delivered): Requeue {
  const count = (header: string): number => (headerNumber(held.raw, header) ?? 0) + (held.raw.fields.redelivered ? 1 : 0)
  return { held, attempts: count(attemptsHeader), crashes: count(crashesHeader), dueAt: 0 }
}

export const attemptHeadersOf = ({ attempts, crashes }: Tries): Record<string, string> => ({
  [attemptsHeader]: String(attempts),
  [crashesHeader]: String(crashes),
})

export function requeueCopyOf(topic: string, message: Requeue, queue: string): Outgoing {
  const { raw } = message.held
  const properties = republishProperties(raw, attemptHeadersOf(message))
  return message.dueAt > 0
    ? toDelayed(topic, raw.content, properties, message.dueAt, queue)
    : { exchange: '', routingKey: queue, content: raw.content, properties }
}
