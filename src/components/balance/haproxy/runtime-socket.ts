/**
 * A client for HAProxy's runtime socket. Each request sends one line of commands and reads their responses. See
 * https://docs.haproxy.org/2.6/management.html#9.3
 */
import { connect } from 'node:net'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { backupPrefix } from './configuration.ts'

const responseTimeoutMs = 5_000

/** A server entry in the HAProxy backend, to which a node can be assigned. */
export interface Slot {
  readonly name: string
  readonly host: string
  readonly port: number
  /** A field is null if it was never set, in which case HAProxy checks the server's own host or port. */
  readonly check: { readonly host: string | null; readonly port: number | null }
  readonly weight: number
  readonly state: 'ready' | 'drain' | 'maint'
}

/**
 * The bits of srv_admin_state that an operator or this program can change at run time. The bit that records the initial
 * state from the configuration file is ignored.
 */
const maintenanceBits = 0x01 | 0x02 | 0x20
const drainingBits = 0x08 | 0x10

export class RuntimeSocket {
  readonly #path: string
  readonly #backend: string

  constructor(path: string, backend: string) {
    this.#path = path
    this.#backend = backend
  }

  async hasBackend(): Promise<boolean> {
    return (await this.#send('show backend')).split('\n').includes(this.#backend)
  }

  /** Leaves out the backup servers. Throws 'balancer-refused' if the backend does not exist. */
  async listSlots(): Promise<Slot[]> {
    const response = await this.#send(`show servers state ${this.#backend}`)
    const [, names, ...rows] = response.trim().split('\n')
    if (!names?.startsWith('# be_id')) {
      throw new HeadraceError(
        'balancer-refused',
        response.includes('find backend')
          ? `HAProxy at ${this.#path} has no backend '${this.#backend}'. headrace balance --with haproxy --print shows a configuration with this backend.`
          : `HAProxy at ${this.#path} did not list its servers: ${response.trim()}`,
      )
    }
    const columns = names.slice(2).split(' ')
    const all = rows.map((row) => {
      const values = row.split(' ')
      const value = (column: string): string => values[columns.indexOf(column)] ?? ''
      const admin = Number(value('srv_admin_state'))
      return {
        name: value('srv_name'),
        host: value('srv_addr'),
        port: Number(value('srv_port')),
        // HAProxy versions before 2.4 do not report the health check address.
        check: { host: value('srv_check_addr').replace(/^-$/, '') || null, port: Number(value('srv_check_port')) || null },
        weight: Number(value('srv_uweight')),
        state: admin & maintenanceBits ? 'maint' : admin & drainingBits ? 'drain' : 'ready',
      } as const
    })
    return all.filter(({ name }) => !name.startsWith(backupPrefix))
  }

  /**
   * Applies changes such as `n3 state drain` to the slots and to their backup servers. Throws 'balancer-refused' if the
   * socket lacks the permission to change servers.
   */
  async setServers(changes: readonly string[]): Promise<void> {
    const withBackups = changes.flatMap((change) =>
      /^n\d+ (?!check-|health )/.test(change) ? [change, backupPrefix + change.slice(1)] : [change],
    )
    const response = await this.#send(withBackups.map((change) => `set server ${this.#backend}/${change}`).join('; '))
    if (response.includes('Permission denied')) {
      throw new HeadraceError(
        'balancer-refused',
        `The HAProxy socket ${this.#path} is not allowed to change servers. Set its level to admin: stats socket ${this.#path} level admin`,
      )
    }
  }

  /** Disables all servers of the backend, and closes their connections. */
  async disconnectAll(): Promise<void> {
    const names = (await this.listSlots()).map(({ name }) => name)
    await this.setServers(names.map((name) => `${name} state maint`))
    const withBackups = names.flatMap((name) => [name, backupPrefix + name.slice(1)])
    await this.#send(withBackups.map((name) => `shutdown sessions server ${this.#backend}/${name}`).join('; '))
  }

  #send(line: string): Promise<string> {
    return new Promise((resolve, reject) => {
      let response = ''
      const socket = connect(this.#path, () => socket.write(`${line}\n`))
      const fail = (reason: string): void => {
        socket.destroy()
        reject(new HeadraceError('balancer-unreachable', `Cannot reach HAProxy at ${this.#path}: ${reason}.`))
      }
      socket.setTimeout(responseTimeoutMs, () => fail(`no answer in ${responseTimeoutMs} ms`))
      socket.setEncoding('utf8').on('data', (text: string) => {
        response += text
      })
      socket.once('error', (error: NodeJS.ErrnoException) => fail(reasons[error.code ?? ''] ?? errorMessage(error)))
      socket.once('end', () => resolve(response))
    })
  }
}

const reasons: Readonly<Record<string, string>> = {
  ENOENT: 'there is no such socket',
  ECONNREFUSED: 'nothing listens there',
  EACCES: 'this user may not open the socket',
  ENOTSOCK: 'it is not a socket',
}
