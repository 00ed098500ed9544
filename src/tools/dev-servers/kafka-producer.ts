/**
 * A simple Kafka producer that simulates external programs in the flash sale demo, in benchmarks and in tests. It may
 * send a message twice.
 */
import { Cluster, type Session } from '../../connections/kafka/cluster.ts'
import { kafkaUrl } from '../../connections/kafka/url.ts'
import { describeTopics, leaderOf, type Partition, partitionsIn } from '../../components/log/kafka/topics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { partitionHash } from '../../std/hash.ts'
import { retry } from '../../std/async/retry.ts'

const timeoutMs = 10_000
/** How long to keep retrying while a broker is unavailable. */
const maxElapsedMs = 120_000
const errorContext = { description: 'take the messages of a test', privileges: 'all' }

export interface PlainMessage {
  readonly key: string
  readonly body: string | Buffer
  readonly headers?: Readonly<Record<string, string>> | undefined
  /** The partition to write to. Default: a partition chosen by the hash of the key. */
  readonly partition?: number | undefined
}

export class KafkaProducer {
  readonly session: Session
  readonly #partitions = new Map<string, Promise<Partition[]>>()

  static open(url: string): Promise<KafkaProducer> {
    return new Cluster({ url: kafkaUrl(url, []), timeoutMs }).session('producer', async (session) => new KafkaProducer(session))
  }

  private constructor(session: Session) {
    this.session = session
  }

  /** Creates a topic, and resolves when every broker knows the leader of every partition. */
  async makeTopic(name: string, partitions: number, settings: Readonly<Record<string, string>> = {}): Promise<void> {
    const configs = Object.entries(settings).map(([setting, value]) => ({ name: setting, value }))
    const topic = { name, numPartitions: partitions, replicationFactor: -1, assignments: [], configs }
    const { topics } = await this.session.callController((api) => api.send('createTopics', [topic], timeoutMs, false))
    this.session.check(topics[0]?.errorCode, errorContext)
    await this.#retry(name, async () => {
      for (const _ of this.session.cluster.candidates()) {
        this.#partitions.delete(name)
        for (const partition of await this.#partitionsOf(name)) leaderOf(partition)
      }
    })
  }

  /** Resolves when all replicas have stored the messages. The messages for one partition must fit into one Kafka batch. */
  send(topic: string, messages: readonly PlainMessage[]): Promise<void> {
    return this.#retry(topic, async () => {
      const partitions = await this.#partitionsOf(topic)
      const records = messages.map(({ key, body, headers = {}, partition = partitionHash(key) % partitions.length }) => ({
        topic,
        partition,
        key: Buffer.from(key),
        value: Buffer.from(body),
        headers: new Map(Object.entries(headers).map(([name, value]) => [Buffer.from(name), Buffer.from(value)])),
      }))
      for (const [leader, leaderRecords] of Map.groupBy(records, ({ partition }) => leaderOf(partitions[partition] as Partition))) {
        const response = await this.session.call(leader, (api) =>
          api.send('produce', -1, timeoutMs / 2, leaderRecords, { producerEpoch: -1, firstSequence: -1 }),
        )
        for (const { partitionResponses } of typeof response === 'boolean' ? [] : response.responses)
          for (const { errorCode } of partitionResponses) this.session.check(errorCode, errorContext)
      }
    })
  }

  close(): void {
    this.session.cluster.close()
  }

  #partitionsOf(topic: string): Promise<Partition[]> {
    return this.#partitions.getOrInsertComputed(topic, () =>
      describeTopics(this.session, [topic]).then((described) => partitionsIn(described, topic)),
    )
  }

  #retry<T>(topic: string, call: () => Promise<T>): Promise<T> {
    const shouldRetry = (error: unknown): boolean => {
      this.#partitions.delete(topic)
      return !this.session.lifetime.isClosed && !(HeadraceError.is(error) && error.code === 'engine-failed')
    }
    return retry(call, { shouldRetry, signal: this.session.lifetime.signal, maxElapsedMs, baseMs: 20, maxMs: 250 })
  }
}
