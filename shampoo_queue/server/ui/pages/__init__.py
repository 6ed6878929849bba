"""The dashboard's pages and forms, by subject. Queries run as the signed-in principal, and so within its grants."""
