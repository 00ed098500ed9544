/**
 * Generates a unique name for a client of an engine from the host name, the process id and a random part. The name
 * contains only letters, digits, dots, dashes and colons.
 */
import { randomBytes } from 'node:crypto'
import { hostname } from 'node:os'

const hostCharactersMax = 40

export function clientName(): string {
  const host = hostname()
    .replace(/[^A-Za-z0-9.-]/g, '-')
    .slice(0, hostCharactersMax)
  return `${host === '' ? 'host' : host}:${process.pid}:${randomBytes(6).toString('hex')}`
}
