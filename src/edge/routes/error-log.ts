/** Logs the errors of requests. During a flood, equal errors share one line, and their responses all name that line. */
import { randomUUID } from 'node:crypto'
import type { FastifyBaseLogger } from 'fastify'
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, logThrown } from '../../std/errors/thrown-values.ts'

/** An error that keeps occurring is logged again after this long, with the number of lines that were left out. */
const repeatMs = 60_000
/** A flood has ended when its error has not occurred for this long. */
const quietMs = 1_000
const floodsMax = 100
const comparedCharactersMax = 500

interface Flood {
  readonly instance: string
  readonly loggedAt: number
  lastAt: number
  leftOut: number
}

const floodsByServer = new WeakMap<FastifyBaseLogger, Map<string, Flood>>()

/** Returns the `instance` of the line that describes the error. `serverLog` is the parent of a request's own logger. */
export function logError(error: HeadraceError, log: FastifyBaseLogger, message: string, fields: object, serverLog = log): string {
  const floods = floodsByServer.get(serverLog) ?? new Map<string, Flood>()
  const key = [message, error.code, error.message.slice(0, comparedCharactersMax), errorMessage(error.cause, comparedCharactersMax)].join(
    '\n',
  )
  const now = performance.now()
  const flood = floods.get(key)
  if (flood !== undefined && now - flood.lastAt < quietMs && now - flood.loggedAt < repeatMs) {
    flood.lastAt = now
    flood.leftOut += 1
    return flood.instance
  }
  const instance = `urn:uuid:${randomUUID()}`
  floods.delete(key)
  floodsByServer.set(serverLog, floods.set(key, { instance, loggedAt: now, lastAt: now, leftOut: 0 }))
  dropOldest(floods, floodsMax)
  logThrown(error, (err) => log.error({ err, instance, ...fields, ...(flood?.leftOut ? { leftOut: flood.leftOut } : {}) }, message))
  return instance
}
