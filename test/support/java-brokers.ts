/** Tests of Kafka and RocketMQ are skipped where their brokers cannot be had, also in CI: few machines reach every registry. */
import { classPath } from '../../src/testing/servers/maven.ts'

/** For the name of a test: empty when the broker can start, else why it is skipped. Fetches its jars. */
export async function brokerSkipped(missing: string | null, artifacts: readonly string[]): Promise<string> {
  const why =
    missing ??
    (await classPath(artifacts).then(
      () => null,
      (error: Error) => error.message,
    ))
  return why === null ? '' : ` (skipped: ${why})`
}
