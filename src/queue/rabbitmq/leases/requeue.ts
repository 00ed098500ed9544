/** A message that goes back to its group. It goes as a copy, since only headers can carry its tries. */
import type { Tries } from '../../contract.ts'
import type { Delivered } from './deliveries.ts'
import type { Outgoing } from '../publishing/publisher.ts'
import { toDelayed } from '../delay-queues.ts'
import { attemptsHeader, crashesHeader, headerNumber, republishProperties } from '../message-format.ts'

export interface Requeue extends Tries {
  readonly held: Delivered
  /** When its next try may begin, in milliseconds since 1970; 0 for at once. */
  readonly dueAt: number
}

export const requeueAfter = (held: Delivered, { attempts, crashes }: Tries, delayMs: number): Requeue => ({
  held,
  attempts,
  crashes,
  dueAt: delayMs > 0 ? Date.now() + delayMs : 0,
})

/** One that was not begun. A copy does not show that it came `redelivered`: that try goes on record. */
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
