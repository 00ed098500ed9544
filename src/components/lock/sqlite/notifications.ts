/**
 * Wakes a lock waiter in another process on the same machine. Each waiting client listens on its own Unix socket, and
 * the client that grants a lock writes a line to that socket.
 *
 * Invariant: `send` returns true if the client has received the line, and false if no process listens on the socket any
 * more. The kernel closes the socket however the process exits, so a dead client is detected immediately.
 *
 * A paused client (SIGSTOP) is alive, so its line counts as delivered after `ackMs`. A line also counts as delivered if
 * it cannot be sent for another reason, such as too many open files. The waiter then discovers its lease when it next
 * polls the engine.
 */
import { createHash } from 'node:crypto'
import { realpathSync } from 'node:fs'
import { unlink } from 'node:fs/promises'
import { createServer, connect, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { basename, dirname, join, resolve } from 'node:path'
import { once } from 'node:events'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'
import { inheritPermissions, makeFolderFor } from '../../../std/os/private-files.ts'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import { withTimeout } from '../../../std/async/timeout.ts'

/** A socket path must fit in 104 bytes (macOS; Linux has 108). */
const pathBytesMax = 100
const nameBytes = 'xxxxxxxxxxxx.sock'.length
const ackMs = 500
const peersMax = 256
const ack = 'k'

interface Peer {
  readonly socket: Socket
  readonly pendingAcks: PromiseWithResolvers<boolean>[]
}

export class SqliteLockNotifications {
  readonly #lifetime: Lifetime
  readonly #file: string
  readonly #directory: string
  readonly #path: string
  readonly #onLine: (line: string) => void
  readonly #peers = new Map<string, Peer>()
  #listening: Promise<void> | null = null

  constructor(lifetime: Lifetime, file: string, client: string, onLine: (line: string) => void) {
    this.#lifetime = lifetime
    this.#file = resolve(file)
    this.#directory = socketDirectory(file)
    this.#path = this.#pathOf(client)
    this.#onLine = onLine
  }

  ready(): Promise<void> {
    this.#listening ??= this.#lifetime
      .call(() => this.#listen())
      .catch((error: unknown) => {
        this.#listening = null
        throw error
      })
    return this.#listening
  }

  async send(client: string, line: string): Promise<boolean> {
    // A cached connection may have just broken. Only a new connection shows reliably whether the client is dead.
    const known = this.#peers.get(client)
    if (known !== undefined && (await this.#write(known, line))) return true
    const peer = await this.#connect(client)
    return typeof peer === 'string' ? peer === 'unknown' : this.#write(peer, line)
  }

  #trackSocket(socket: Socket): void {
    socket.unref()
    socket.on('error', () => {})
    socket.once(
      'close',
      this.#lifetime.onClose(() => socket.destroy()),
    )
  }

  #pathOf(client: string): string {
    return join(this.#directory, `${client.slice(client.lastIndexOf(':') + 1)}.sock`)
  }

  async #listen(): Promise<void> {
    if (!makeFolderFor(this.#directory, this.#file))
      throw new HeadraceError(
        'data-unreadable',
        `The folder ${this.#directory} belongs to a user who may not write ${this.#file}. Remove the folder.`,
      )
    const server = createServer((socket) => {
      this.#trackSocket(socket)
      readLines(socket, (line) => {
        socket.write(ack)
        this.#onLine(line)
      })
    })
    server.listen(this.#path)
    await once(server, 'listening').catch((cause: unknown) => {
      if (fieldOf(cause, 'code') !== 'EACCES') throw cause
      throw new HeadraceError(
        'data-unreadable',
        `This user may not use the folder ${this.#directory}. Remove it while no process has the locks open.`,
        { cause },
      )
    })
    inheritPermissions(this.#path, this.#file)
    // The server need not keep the process alive, because each waiter has a timer that does so.
    server.unref()
    // Ignore failures to accept a connection. The connecting client handles them.
    server.on('error', () => {})
    // Closing the server also removes the socket file.
    this.#lifetime.onClose(() => server.close())
  }

  async #connect(client: string): Promise<Peer | 'dead' | 'unknown'> {
    const path = this.#pathOf(client)
    const socket = connect(path)
    this.#trackSocket(socket)
    try {
      await this.#lifetime.untilClosed(once(socket, 'connect'))
    } catch (error) {
      const code = fieldOf(error, 'code')
      // The process has exited and left its socket file behind.
      if (code === 'ECONNREFUSED') await unlink(path).catch(() => {})
      return code === 'ECONNREFUSED' || code === 'ENOENT' ? 'dead' : 'unknown'
    }
    const peer: Peer = { socket, pendingAcks: [] }
    socket.on('data', (chunk: Buffer) => {
      for (let ackCount = chunk.length; ackCount > 0; ackCount--) peer.pendingAcks.shift()?.resolve(true)
    })
    socket.on('close', () => {
      if (this.#peers.get(client) === peer) this.#peers.delete(client)
      for (const pending of peer.pendingAcks.splice(0)) pending.resolve(false)
    })
    this.#cachePeer(client, peer)
    return peer
  }

  #cachePeer(client: string, peer: Peer): void {
    this.#peers.get(client)?.socket.end()
    this.#peers.set(client, peer)
    if (this.#peers.size <= peersMax) return
    for (const [other, { socket, pendingAcks }] of this.#peers) {
      if (pendingAcks.length > 0) continue
      socket.end()
      this.#peers.delete(other)
      return
    }
  }

  async #write(peer: Peer, line: string): Promise<boolean> {
    if (peer.socket.destroyed) return false
    const acknowledged = Promise.withResolvers<boolean>()
    peer.pendingAcks.push(acknowledged)
    peer.socket.write(`${line}\n`)
    return withTimeout(acknowledged.promise, ackMs, () => true)
  }
}

function readLines(socket: Socket, onLine: (line: string) => void): void {
  let rest = ''
  socket.setEncoding('utf8')
  socket.on('data', (chunk: string) => {
    const lines = (rest + chunk).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) onLine(line)
  })
}

/**
 * The folder is next to the database file, so that all processes that share the file can find it. If that path is too
 * long for a socket, the folder is in the temporary directory instead.
 */
function socketDirectory(file: string): string {
  const real = join(realpathSync(dirname(file)), basename(file))
  const siblingPath = `${real}-wake`
  if (Buffer.byteLength(siblingPath) + 1 + nameBytes <= pathBytesMax) return siblingPath
  return join(tmpdir(), `headrace-${createHash('sha256').update(real).digest('hex').slice(0, 16)}`)
}
