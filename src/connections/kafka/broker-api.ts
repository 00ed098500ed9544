/** Sends requests on one connection, each in the newest version that both the broker and Headrace support. */
import type { API, Connection } from '@platformatic/kafka'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Client } from './client.ts'

/** The oldest and the newest version of each request. The client library gives all versions in a range the same interface. */
const versions = {
  // Later versions are meant for brokers, and require the ClusterAction permission.
  addPartitionsToTxn: [0, 3],
  createTopics: [2, 7],
  describeConfigs: [1, 4],
  endTxn: [0, 3],
  // Earlier versions of Fetch, ListOffsets and Produce have no transactions.
  fetch: [4, 13],
  findCoordinator: [1, 4],
  initProducerId: [0, 4],
  listOffsets: [2, 7],
  // Earlier versions create missing topics.
  metadata: [4, 12],
  offsetCommit: [3, 8],
  offsetFetch: [3, 7],
  produce: [3, 9],
} as const

type RequestName = keyof typeof versions
type Codecs = { [Name in RequestName]: Client[`${Name}V${(typeof versions)[Name][1]}` & keyof Client] }

interface VersionRange {
  readonly apiKey: number
  readonly minVersion: number
  readonly maxVersion: number
}

export class BrokerApi {
  readonly client: Client
  readonly connection: Connection
  readonly #offered: ReadonlyMap<number, VersionRange>

  static async negotiate(client: Client, connection: Connection): Promise<BrokerApi> {
    const { apiKeys } = await client.apiVersionsV0.api.async(connection, '', '')
    return new BrokerApi(client, connection, apiKeys)
  }

  private constructor(client: Client, connection: Connection, offered: readonly VersionRange[]) {
    this.client = client
    this.connection = connection
    this.#offered = new Map(offered.map((range) => [range.apiKey, range]))
  }

  offers(name: RequestName): boolean {
    return this.#offered.has(this.#codecOf(name, versions[name][0]).api.key)
  }

  send<Name extends RequestName>(
    name: Name,
    ...args: Parameters<Codecs[Name]['createRequest']>
  ): Promise<ReturnType<Codecs[Name]['parseResponse']>> {
    const api = this.codec(name).api as unknown as API<typeof args, ReturnType<Codecs[Name]['parseResponse']>>
    return api.async(this.connection, ...args)
  }

  /** Returns the library's module for the negotiated version. Throws 'engine-refused' if there is no common version. */
  codec<Name extends RequestName>(name: Name, newest: number = versions[name][1]): Codecs[Name] {
    const [oldest] = versions[name]
    const { key } = this.#codecOf(name, newest).api
    const offered = this.#offered.get(key)
    const version = Math.min(newest, offered?.maxVersion ?? -1)
    if (version >= Math.max(oldest, offered?.minVersion ?? 0)) return this.#codecOf(name, version)
    const found = offered === undefined ? 'no version' : `versions ${offered.minVersion} to ${offered.maxVersion}`
    throw new HeadraceError(
      'engine-refused',
      `Kafka offers ${found} of the request ${this.client.protocolAPIsById[key]}, but Headrace needs a version from ${oldest} to ${newest}.`,
    )
  }

  #codecOf<Name extends RequestName>(name: Name, version: number): Codecs[Name] {
    return this.client[`${name}V${version}` as keyof Client] as Codecs[Name]
  }
}
