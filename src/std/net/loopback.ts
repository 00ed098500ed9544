/** Returns true if `address` is an IPv4 or IPv6 loopback address, whose traffic never leaves the machine. */
import { isIP } from 'node:net'

export function isLoopback(address: string): boolean {
  const plain = address.replace(/^::ffff:/i, '')
  return plain === '::1' || (isIP(plain) === 4 && plain.startsWith('127.'))
}
