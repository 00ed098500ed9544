/** What the stored test data of the billing app contains. The release was killed on 1 January 2020. */

/** The time for which the first call for the card 'busy' has requested its retry. */
export const retryAt = Date.UTC(2020, 0, 20)

/** What the release has reported, as stored in `answers.json`. */
export interface Answers {
  /** The ids that `nextId` has returned. Only the first one belongs to a row. */
  readonly invoiceIds: number[]
  /** The id that `perform` has received, by card. The card 'broken' has used its attempts, and waits for `onPerformFailed`. */
  readonly performIds: Record<string, string>
}
