# Each test combines this file with some of the others.
terraform {
  required_providers {
    consul = { source = "hashicorp/consul" }
  }
}

variable "revision" {
  description = "Another value updates the resources."
  default     = 1
}
