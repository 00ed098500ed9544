/** Starts etcd for a test, either as a single member or as a cluster whose members can be isolated from each other. */
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { freePort } from '../../../src/std/net/free-port.ts'
import { programPath } from '../../../src/tools/dev-servers/binaries.ts'
import { type Server, startServer } from '../../../src/tools/dev-servers/server-process.ts'

export interface EtcdServerOptions {
  /** If true, the client port uses TLS. Pass the certificates in `args`. */
  readonly secure?: boolean | undefined
  /** Additional command-line arguments for etcd, such as `['--auth-token-ttl', '1']`. */
  readonly args?: readonly string[] | undefined
}

export interface EtcdCluster {
  /** A connection URL that lists all members of the cluster. */
  readonly url: string
  readonly members: readonly Server[]
  /** Returns a connection URL that lists all members of the cluster, with the given member first. */
  urlFrom(member: Server): string
  /** Waits until the cluster has a leader, and returns the leader. */
  leader(): Promise<Server>
  /**
   * Blocks all traffic between this member and the other members. Clients can still reach the member. Returns a
   * function that restores the traffic.
   */
  isolate(member: Server): () => void
  /** Removes the member from the cluster permanently. */
  remove(member: Server): Promise<void>
  stop(): Promise<void>
}

const maxElapsedMs = 60_000
const urlAt = (port: number): string => `http://127.0.0.1:${port}`

/** Runs etcdctl against this member, and returns its standard output. */
export async function etcdctl(member: Pick<Server, 'port'>, ...args: readonly string[]): Promise<string> {
  const all = ['--endpoints', `127.0.0.1:${member.port}`, '--dial-timeout', '20s', '--command-timeout', '20s', ...args]
  return (await promisify(execFile)(programPath('etcdctl'), all, { env: { ...process.env, ETCDCTL_API: '3' } })).stdout
}

/**
 * Creates the user `app` and enables authentication, with the commands from `docs/engines/etcd.md`. The password of root
 * is `root`. `run` runs etcdctl.
 */
export async function addEtcdUser(password: string, run: (...args: string[]) => Promise<unknown>): Promise<void> {
  await run('user', 'add', 'root:root')
  await run('user', 'add', `app:${password}`)
  await run('role', 'add', 'headrace')
  await run('role', 'grant-permission', 'headrace', '--prefix=true', 'readwrite', 'headrace/')
  await run('user', 'grant-role', 'app', 'headrace')
  await run('auth', 'enable')
}

/** Starts an etcd cluster with a single member. */
export function startEtcd({ secure = false, args = [] }: EtcdServerOptions = {}): Promise<Server> {
  const noPeers = ['--listen-peer-urls', urlAt(0), '--initial-advertise-peer-urls', urlAt(0), '--initial-cluster', `alone=${urlAt(0)}`]
  // A single member elects itself as leader after a few heartbeat intervals, so short intervals make it start faster.
  return startMember('alone', secure, [...noPeers, '--heartbeat-interval', '20', '--election-timeout', '200', ...args])
}

function startMember(name: string, secure: boolean, args: readonly string[]): Promise<Server> {
  return startServer({
    name: 'etcd',
    stopSignal: 'SIGTERM',
    readyLine: /serving (insecure )?client (requests|traffic)/,
    command: (directory, port) => {
      const url = `${secure ? 'https' : 'http'}://127.0.0.1:${port}`
      const memberArgs = [
        '--name',
        name,
        '--data-dir',
        join(directory, 'data'),
        '--listen-client-urls',
        url,
        '--advertise-client-urls',
        url,
      ]
      return { program: programPath('etcd'), args: [...memberArgs, '--bcrypt-cost', '4', ...args] }
    },
    url: (port) => `etcd://127.0.0.1:${port}`,
  })
}

/** Starts an etcd cluster with three members. */
export async function startEtcdCluster(): Promise<EtcdCluster> {
  const network = new PeerNetwork()
  const peers = await Promise.all(['a', 'b', 'c'].map(async (name) => ({ name, ...(await network.add()) })))
  const initial = peers.map(({ name, proxyPort }) => `${name}=${urlAt(proxyPort)}`).join(',')
  const starts = await Promise.allSettled(
    peers.map(({ name, proxyPort, port }) =>
      startMember(name, false, [
        ...['--listen-peer-urls', urlAt(port), '--initial-advertise-peer-urls', urlAt(proxyPort)],
        ...['--initial-cluster', initial, '--pre-vote=true'],
      ]),
    ),
  )
  const members = starts.flatMap((start) => (start.status === 'fulfilled' ? [start.value] : []))
  const stop = async (): Promise<void> => {
    // Kill the members, because a leader that shuts down gracefully waits for a new leader.
    await Promise.all(members.map((member) => member.kill().then(() => member.stop())))
    await network.close()
  }
  for (const start of starts) if (start.status === 'rejected') await stop().then(() => Promise.reject(start.reason))
  const urlOf = (servers: readonly Server[]): string => `etcd://${servers.map(({ port }) => `127.0.0.1:${port}`).join(',')}`
  return {
    url: urlOf(members),
    members,
    urlFrom: (member) => urlOf([member, ...members.filter((other) => other !== member)]),
    leader: () =>
      retry(async () => {
        const statuses = await Promise.all(members.map((member) => statusOf(member).catch(() => null)))
        const leader = members.find((_, index) => statuses[index]?.isLeader)
        if (leader === undefined) throw new Error('etcd has no leader')
        return leader
      }),
    isolate: (member) => network.isolate(peers[members.indexOf(member)]?.proxyPort ?? 0),
    async remove(member) {
      const { id } = await statusOf(member)
      const other = members.find((each) => each !== member) as Server
      // Retry, because etcd refuses to remove a member until the members have been connected for five seconds.
      await retry(async () => (await etcdctl(other, 'member', 'list')).includes(id) && etcdctl(other, 'member', 'remove', id))
    },
    stop,
  }
}

async function statusOf({ port }: Server): Promise<{ readonly id: string; readonly isLeader: boolean }> {
  const response = await fetch(`${urlAt(port)}/v3/maintenance/status`, { method: 'POST', body: '{}', signal: AbortSignal.timeout(2_000) })
  const { header, leader } = (await response.json()) as { readonly header: { readonly member_id: string }; readonly leader?: string }
  return { id: BigInt(header.member_id).toString(16), isLeader: header.member_id === leader }
}

async function retry<T>(call: () => Promise<T>): Promise<T> {
  for (const deadline = performance.now() + maxElapsedMs; ; await new Promise((resolve) => setTimeout(resolve, 100))) {
    try {
      return await call()
    } catch (error) {
      if (performance.now() > deadline) throw error
    }
  }
}

/**
 * Routes the traffic between etcd members through one proxy in front of each member. Each request contains the address
 * of its sender's proxy, so both the incoming and the outgoing traffic of a member can be blocked.
 */
class PeerNetwork {
  readonly #proxies: ReturnType<typeof createServer>[] = []
  readonly #links = new Map<Socket, number[]>()
  readonly #isolated = new Set<number>()

  async add(): Promise<{ readonly proxyPort: number; readonly port: number }> {
    const server = createServer().listen(0, '127.0.0.1')
    await once(server, 'listening')
    this.#proxies.push(server)
    const [proxyPort, port] = [(server.address() as AddressInfo).port, await freePort()]
    server.on('connection', (caller) => this.#forward(caller, proxyPort, port))
    return { proxyPort, port }
  }

  isolate(proxyPort: number): () => void {
    this.#isolated.add(proxyPort)
    for (const [caller, proxyPorts] of this.#links) if (proxyPorts.includes(proxyPort)) caller.destroy()
    return () => this.#isolated.delete(proxyPort)
  }

  async close(): Promise<void> {
    for (const caller of this.#links.keys()) caller.destroy()
    await Promise.all(this.#proxies.map((server) => once(server.close(), 'close')))
  }

  #forward(caller: Socket, proxyPort: number, port: number): void {
    const proxyPorts = [proxyPort]
    const member = connect(port, '127.0.0.1')
    this.#links.set(caller, proxyPorts)
    for (const socket of [caller, member]) {
      socket.setNoDelay(true).on('error', () => {})
      socket.on('close', () => {
        this.#links.delete(caller)
        caller.destroy()
        member.destroy()
      })
    }
    caller.on('data', (chunk) => {
      const sender = proxyPorts.length > 1 ? undefined : /^x-peerurls: .*:(\d+)/im.exec(chunk.toString('latin1'))?.[1]
      if (sender !== undefined) proxyPorts.push(Number(sender))
      if (proxyPorts.some((each) => this.#isolated.has(each))) caller.destroy()
      else member.write(chunk)
    })
    member.pipe(caller)
  }
}
