/** The input schemas that Headrace's app and the pool share. */
import { z } from 'zod'

export const newOrderInput = z.object({
  warehouse: z.int(),
  district: z.int().min(1).max(10),
  customer: z.int(),
  lines: z
    .array(z.object({ item: z.int(), quantity: z.int().min(1).max(10) }))
    .min(1)
    .max(15),
})

export const paymentInput = z.object({
  warehouse: z.int(),
  district: z.int().min(1).max(10),
  /** The customer's number or last name. */
  customer: z.union([z.int(), z.string()]),
  cents: z.int().positive(),
})
