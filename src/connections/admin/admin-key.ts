/**
 * The admin key, with which a caller proves that it is the operating system user who runs a node. The key is stored in
 * a file that only this user can read. The file is in the state directory of the XDG Base Directory Specification, and
 * is named after the port.
 *
 * Every start creates a new key, and a client sends a key only to the address in the file's name. So another user never
 * receives a valid key, whether that user listens on the same port before or after the node, or on another loopback
 * address at the same time.
 *
 * The current content of the file is the valid key. Processes that share a port therefore all accept the key that was
 * written last.
 */
import { randomBytes } from 'node:crypto'
import { readFileSync, renameSync, rmSync } from 'node:fs'
import type { AddressInfo } from 'node:net'
import { homedir } from 'node:os'
import { isAbsolute, join } from 'node:path'
import { isLoopback } from '../../std/net/loopback.ts'
import { makeFolder, readPrivateFile, restrictAccess, writeFile } from '../../std/os/private-files.ts'

export type Listener = Pick<AddressInfo, 'address' | 'port'>

const keyPattern = /^[\w-]{43}$/

/** Returns the loopback addresses at which local callers can reach the listener, if there are any. */
export function loopbacksOf({ address, port }: Listener): Listener[] {
  const addresses = address === '::' ? ['127.0.0.1', '::1'] : address === '0.0.0.0' ? ['127.0.0.1'] : [address.replace(/^::ffff:/i, '')]
  return addresses.filter(isLoopback).map((each) => ({ address: each, port }))
}

/** The path is shown to untrusted clients, so it reveals neither the user's name nor the real directory. */
export function keyFileDisplayPath(listener: Listener): string {
  return `${stateHome() === null ? '~/.local/state' : '$XDG_STATE_HOME'}/headrace/${keyFileName(listener)}`
}

export function writeAdminKey(listener: Listener): string {
  const key = randomBytes(32).toString('base64url')
  writeStateFile(keyFileName(listener), `${key}\n`)
  return key
}

/** Writes a file that only this user can read into the state directory, and returns its path. */
export function writeStateFile(name: string, text: string): string {
  makeFolder(folder())
  restrictAccess(folder())
  const path = join(folder(), name)
  // Write a new file and rename it, so that the file does not inherit the mode, the owner or the links of an old file.
  const temporaryFile = `${path}.${randomBytes(6).toString('hex')}`
  try {
    writeFile(temporaryFile, text)
    renameSync(temporaryFile, path)
    return path
  } finally {
    rmSync(temporaryFile, { force: true })
  }
}

/** Reads the key that the server accepts. Returns null if the file is missing, or if another user created it or can read it. */
export function readTrustedAdminKey(listener: Listener): string | null {
  return parseKey(readPrivateFile(keyFilePath(listener)) ?? '')
}

/** Reads the key that a client should send. The file may belong to another user, for example if the client runs as root. */
export function readAdminKey(listener: Listener): string | null {
  try {
    return parseKey(readFileSync(keyFilePath(listener), 'utf8'))
  } catch {
    return null
  }
}

export function removeAdminKey(listener: Listener, key: string): void {
  try {
    if (readAdminKey(listener) === key) rmSync(keyFilePath(listener))
  } catch {
    // A leftover admin key file is harmless, because no node accepts the key in it.
  }
}

function stateHome(): string | null {
  const configured = process.env['XDG_STATE_HOME'] ?? ''
  return isAbsolute(configured) ? configured : null
}

const parseKey = (text: string): string | null => (keyPattern.test(text.trim()) ? text.trim() : null)
const folder = (): string => join(stateHome() ?? join(homedir(), '.local', 'state'), 'headrace')
const keyFilePath = (listener: Listener): string => join(folder(), keyFileName(listener))
const keyFileName = ({ address, port }: Listener): string =>
  address === '127.0.0.1' ? `admin-${port}.key` : `admin-${port}-${address === '::1' ? 'ipv6' : address}.key`
