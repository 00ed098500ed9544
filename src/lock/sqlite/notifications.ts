/**
 * How one process wakes a waiter in another on the same machine: each client
 * that waits listens on a Unix socket of its own, and the one who grants writes
 * a line to it.
 *
 * What must hold: `send` answers true when the client has the line, false when
 * nobody listens there any more. The kernel closes the socket of a process that
 * ends, however it ends, so a dead client is known at once. A client that is
 * stopped (SIGSTOP) is alive: after `ackMs` its line counts as delivered. So does
 * a line that cannot be sent for another reason, such as too many open files: its waiter
 * finds its lease when it asks again.
 */
import { createHash } from 'node:crypto'
import { realpathSync } from 'node:fs'
import { unlink } from 'node:fs/promises'
import { createServer, connect, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { basename, dirname, join, resolve } from 'node:path'
import { once } from 'node:events'
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { followFile, makeFolderFor } from '../../std/os/private-files.ts'
import { fieldOf } from '../../std/errors/thrown.ts'
import { within } from '../../std/async/timeout.ts'

/** A socket path must fit in 104 bytes (macOS; Linux has 108). */
const pathBytesMax = 100
const nameBytes = 'xxxxxxxxxxxx.sock'.length
/** Longest wait for the word of a client that it has a line, in milliseconds. */
const ackMs = 500
/** Connections to other clients that are kept open. */
const peersMax = 256
const ack = 'k'

interface Peer {
  readonly socket: Socket
  readonly unanswered: Deferred<boolean>[]
}

export class SocketWake {
  readonly #life: Lifetime
  readonly #file: string
  readonly #directory: string
  readonly #path: string
  readonly #hear: (line: string) => void
  readonly #peers = new Map<string, Peer>()
  #listening: Promise<void> | null = null

  /** All sockets end with `life`. */
  constructor(life: Lifetime, file: string, client: string, hear: (line: string) => void) {
    this.#life = life
    this.#file = resolve(file)
    this.#directory = wakeDirectory(file)
    this.#path = this.#pathOf(client)
    this.#hear = hear
  }

  /** Resolves when this client would be heard. */
  ready(): Promise<void> {
    this.#listening ??= this.#life
      .call(() => this.#listen())
      .catch((error: unknown) => {
        this.#listening = null
        throw error
      })
    return this.#listening
  }

  /** Writes a line to a client; false when it is dead. */
  async send(client: string, line: string): Promise<boolean> {
    // A connection that is open may have just broken: a fresh one tells for sure.
    const known = this.#peers.get(client)
    if (known !== undefined && (await this.#write(known, line))) return true
    const peer = await this.#connect(client)
    return typeof peer === 'string' ? peer === 'unknown' : this.#write(peer, line)
  }

  #adopt(socket: Socket): void {
    socket.unref()
    socket.on('error', () => {})
    socket.once(
      'close',
      this.#life.atClose(() => socket.destroy()),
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
      this.#adopt(socket)
      readLines(socket, (line) => {
        socket.write(ack)
        this.#hear(line)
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
    followFile(this.#path, this.#file)
    // Each waiter keeps the process alive by its own timer.
    server.unref()
    // A connection that cannot be accepted is its sender's to deal with.
    server.on('error', () => {})
    // This removes the file of the socket, too.
    this.#life.atClose(() => server.close())
  }

  async #connect(client: string): Promise<Peer | 'dead' | 'unknown'> {
    const path = this.#pathOf(client)
    const socket = connect(path)
    this.#adopt(socket)
    try {
      await this.#life.during(once(socket, 'connect'))
    } catch (error) {
      const code = fieldOf(error, 'code')
      // The process is gone and left its socket behind.
      if (code === 'ECONNREFUSED') await unlink(path).catch(() => {})
      return code === 'ECONNREFUSED' || code === 'ENOENT' ? 'dead' : 'unknown'
    }
    const peer: Peer = { socket, unanswered: [] }
    socket.on('data', (chunk: Buffer) => {
      for (let answers = chunk.length; answers > 0; answers--) peer.unanswered.shift()?.resolve(true)
    })
    socket.on('close', () => {
      if (this.#peers.get(client) === peer) this.#peers.delete(client)
      for (const open of peer.unanswered.splice(0)) open.resolve(false)
    })
    this.#keep(client, peer)
    return peer
  }

  #keep(client: string, peer: Peer): void {
    this.#peers.get(client)?.socket.end()
    this.#peers.set(client, peer)
    if (this.#peers.size <= peersMax) return
    for (const [other, { socket, unanswered }] of this.#peers) {
      if (unanswered.length > 0) continue
      socket.end()
      this.#peers.delete(other)
      return
    }
  }

  async #write(peer: Peer, line: string): Promise<boolean> {
    if (peer.socket.destroyed) return false
    const answer = deferred<boolean>()
    peer.unanswered.push(answer)
    peer.socket.write(`${line}\n`)
    return within(answer.promise, ackMs, () => true)
  }
}

function readLines(socket: Socket, hear: (line: string) => void): void {
  let rest = ''
  socket.setEncoding('utf8')
  socket.on('data', (chunk: string) => {
    const lines = (rest + chunk).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) hear(line)
  })
}

/** Beside the file, where whoever shares the file finds it; in the folder for temporary files when that path is too long for a socket. */
function wakeDirectory(file: string): string {
  const real = join(realpathSync(dirname(file)), basename(file))
  const beside = `${real}-wake`
  if (Buffer.byteLength(beside) + 1 + nameBytes <= pathBytesMax) return beside
  return join(tmpdir(), `headrace-${createHash('sha256').update(real).digest('hex').slice(0, 16)}`)
}
