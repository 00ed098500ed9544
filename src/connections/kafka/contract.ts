/** The types that users see. They must compile without the client library. */

export interface KafkaOauth {
  /**
   * Returns a valid token.
   *
   * ```ts
   * token: () => getAccessToken(),
   * ```
   *
   * It is called for every login, so cache a token that is expensive to get.
   */
  readonly token: () => string | Promise<string>
  /** SASL extensions, such as `logicalCluster` and `identityPoolId` for Confluent Cloud. */
  readonly extensions?: Readonly<Record<string, string>> | undefined
}
