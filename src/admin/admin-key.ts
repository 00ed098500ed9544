/**
 * The key by which a caller proves to be the user who runs a node. It is in a file
 * that only this user can read, in the state folder of the XDG Base Directory
 * Specification, under the name of the port.
 *
 * Every start has a new key, and a key is sent only to the address in its name.
 * So another user who listens on that port before or after the node, or at another
 * loopback address meanwhile, is told nothing that opens a node.
 *
 * The key is whatever the file holds: processes that share a port share the last one.
 */
import { randomBytes } from 'node:crypto'
import { readFileSync, renameSync, rmSync } from 'node:fs'
import type { AddressInfo } from 'node:net'
import { homedir } from 'node:os'
import { isAbsolute, join } from 'node:path'
import { isLoopback } from '../std/net/loopback.ts'
import { makeFolder, readPrivateFile, restrictAccess, writeFile } from '../std/os/private-files.ts'

export type Listener = Pick<AddressInfo, 'address' | 'port'>

const keyPattern = /^[\w-]{43}$/

/** Where callers on this machine reach a server that listens there: nowhere, unless it is by loopback. */
export function loopbacksOf({ address, port }: Listener): Listener[] {
  const addresses = address === '::' ? ['127.0.0.1', '::1'] : address === '0.0.0.0' ? ['127.0.0.1'] : [address.replace(/^::ffff:/i, '')]
  return addresses.filter(isLoopback).map((each) => ({ address: each, port }))
}

/** The file as a person types it. It tells a stranger no name of a user or a folder. */
export function keyFileDisplayPath(listener: Listener): string {
  return `${stateHome() === null ? '~/.local/state' : '$XDG_STATE_HOME'}/headrace/${keyFileName(listener)}`
}

/** Writes a new key, and returns it. Throws what the file system does. */
export function writeAdminKey(listener: Listener): string {
  makeFolder(folder())
  restrictAccess(folder())
  const key = randomBytes(32).toString('base64url')
  // A new file has nothing of the old one: neither its mode, nor its owner, nor a link.
  const temporaryFile = `${keyFilePath(listener)}.${randomBytes(6).toString('hex')}`
  try {
    writeFile(temporaryFile, `${key}\n`)
    renameSync(temporaryFile, keyFilePath(listener))
    return key
  } finally {
    rmSync(temporaryFile, { force: true })
  }
}

/** The key that opens a node: never one that somebody else has put there, or can read. */
export function readTrustedAdminKey(listener: Listener): string | null {
  return parseKey(readPrivateFile(keyFilePath(listener)) ?? '')
}

/** The key to send, also from the folder of another user, as root may. Null when there is none. */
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
    // A key that stays opens nothing.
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
